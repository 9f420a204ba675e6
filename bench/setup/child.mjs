// A process that runs one contender of one measurement, and executes the benchmark's commands.
import { HEAP_FUNCTIONS } from './heap.mjs';

const [file, args] = process.argv.slice(2);
process.once('disconnect', () => process.exit());

const respond = async (id, work) => {
  const message = await work().then(
    (result) => ({ id, result }),
    (error) => ({ id, error: error.stack }),
  );
  process.send(message);
};

let functions;
await respond(1, async () => {
  functions = await (await import(file)).contender(...JSON.parse(args));
});
process.on(
  'message',
  ({ id, name, given }) =>
    void respond(id, async () => (name in HEAP_FUNCTIONS ? HEAP_FUNCTIONS : functions)[name](...given)),
);
