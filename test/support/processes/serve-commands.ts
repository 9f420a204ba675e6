/** Runs the commands that a `Replica` in the parent process sends, and ends with that process. */
export function serveCommands(commands: Record<string, (...args: never[]) => unknown>): void {
  process.on('message', ([name, args]: [string, never[]]) => {
    Promise.try(() => commands[name]!(...args)).then(
      (value) => process.send!({ value }),
      (error: Error) => process.send!({ error: error.stack }),
    );
  });
  process.once('disconnect', () => process.exit(0));
}
