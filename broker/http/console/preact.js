// Preact, its hooks and htm as one module.
// The ES module of the hooks imports the bare name 'preact', which needs an import map. So index.html loads the UMD
// builds. htm's bundle with Preact is no choice: its old Preact misplaces what follows a component whose last element
// is replaced.
import htm from './vendor/htm.module.js';

export const { render } = globalThis.preact;
export const { useMemo, useRef, useState } = globalThis.preactHooks;
// Effects run with the render. Preact's own useEffect waits for the next frame, so input before that frame would
// miss a new listener or dialog, or meet the previous request's data.
export const useEffect = globalThis.preactHooks.useLayoutEffect;

// The formatter breaks a template's lines at spaces, as HTML allows, but htm would drop those spaces. So a line break
// is made a space again. Space at the start or end of an element, and between the cells of a table, is dropped.
const respaced = (text) =>
  text
    .replace(/\s+(?=<\/|<t[dhr]\b)/g, '')
    .replace(/(?<!<\/\w*|\/)>\s+/g, '>')
    .replace(/\s*\n\s*/g, ' ');

function prepare(strings) {
  const parts = [...strings];
  parts[0] = parts[0].replace(/^\n\s*/, '');
  parts[parts.length - 1] = parts.at(-1).replace(/\n\s*$/, '');
  return parts.map(respaced);
}

const build = htm.bind(globalThis.preact.h);
const templates = new WeakMap(); // htm parses an array only once, so each template keeps its array

export function html(strings, ...values) {
  if (!templates.has(strings)) templates.set(strings, prepare(strings));
  return build(templates.get(strings), ...values);
}
