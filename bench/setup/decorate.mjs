// Applies decorators in plain JavaScript, for the Nest applications of the measurements.
import 'reflect-metadata';

/**
 * @param {Function} type @param {string} method @param {MethodDecorator[]} decorators from top to bottom
 * @param {(ParameterDecorator | null)[]} parameters @returns {void}
 */
export function decorate({ prototype }, method, decorators, parameters) {
  parameters.forEach((parameter, index) => parameter?.(prototype, method, index));
  const plain = Object.getOwnPropertyDescriptor(prototype, method);
  Object.defineProperty(prototype, method, Reflect.decorate(decorators, prototype, method, plain));
}
