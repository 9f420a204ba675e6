import { describeWithVersions, include } from '../support/other-versions.js';

describeWithVersions(['swagger-12.0'], () => {
  include('nest/conventions/swagger');

  it('shows us its global declarations', () =>
    expect(globalThis).toHaveProperty('SwaggerGlobalResponsesStorage'));
});
