// Counts what a contender's process allocates. `child.mjs` offers these functions in each process.
import { Session } from 'node:inspector/promises';
import { GCProfiler, getHeapStatistics } from 'node:v8';

/** @typedef {{ allocated: number, promoted: number }} HeapBytes `promoted` are those that have reached V8's old generation. */
/** @typedef {import('node:inspector').HeapProfiler.SamplingHeapProfileNode} ProfileNode */

const collections = new GCProfiler();
const inspector = new Session();
let allocatedBefore = 0;

export const HEAP_FUNCTIONS = {
  /** @returns {void} */
  watchHeap() {
    // What has survived so far is promoted now, so that it is not counted.
    for (let i = 0; i < 2; i += 1) globalThis.gc({ type: 'minor' });
    collections.start();
    allocatedBefore = getHeapStatistics().total_allocated_bytes;
  },
  /** @returns {HeapBytes} since `watchHeap()` */
  heapBytes() {
    const allocated = getHeapStatistics().total_allocated_bytes - allocatedBefore;
    return { allocated, promoted: promotedBytesIn(collections.stop()) };
  },
  /** @returns {Promise<void>} */
  async sampleHeap() {
    inspector.connect();
    await inspector.post('HeapProfiler.startSampling', {
      samplingInterval: 2_048,
      includeObjectsCollectedByMajorGC: true,
      includeObjectsCollectedByMinorGC: true,
    });
  },
  /** @returns {Promise<Record<string, number>>} the bytes since `sampleHeap()`, by function */
  async sampledBytes() {
    const { profile } = await inspector.post('HeapProfiler.stopSampling');
    inspector.disconnect();
    return addBytes({}, profile.head, 'V8');
  },
};

/** @param {import('node:v8').GCProfilerResult} profile @returns {number} */
function promotedBytesIn({ statistics }) {
  const oldBytes = ({ heapSpaceStatistics }) =>
    heapSpaceStatistics.find(({ spaceName }) => spaceName === 'old_space').spaceUsedSize;
  const young = statistics.filter(({ gcType }) => gcType === 'Scavenge');
  if (young.length === 0) throw new Error('V8 has not collected its young generation.');
  return young.reduce(
    (sum, { beforeGC, afterGC }) => sum + Math.max(0, oldBytes(afterGC) - oldBytes(beforeGC)),
    0,
  );
}

/**
 * What Node's built-ins allocate counts for the function that has called them.
 * @param {Record<string, number>} sums @param {ProfileNode} node @param {string} caller @returns {Record<string, number>}
 */
function addBytes(sums, { callFrame: { url, lineNumber, functionName }, selfSize, children }, caller) {
  const name = url && !url.startsWith('node:') ? `${url}:${lineNumber + 1} ${functionName}` : caller;
  sums[name] = (sums[name] ?? 0) + selfSize;
  for (const child of children) addBytes(sums, child, name);
  return sums;
}
