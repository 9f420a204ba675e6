export { adviceFor, classNameOf, consistsOfProperties } from './advice.js';
export type { EntitySource, NamedSource } from './entities.js';
export { knownClassesOf, type KnownClasses } from './known-classes.js';
