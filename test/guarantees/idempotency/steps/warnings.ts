/** Call it at the top of a spec. The list has the codes of the current test's warnings, which are not printed. */
export function collectWarnings(): string[] {
  const codes: string[] = [];
  beforeEach(() => {
    codes.length = 0;
    jest
      .spyOn(process, 'emitWarning')
      .mockImplementation((_, options) => void codes.push(String((options as { code?: string })?.code)));
  });
  afterEach(() => jest.restoreAllMocks());
  return codes;
}
