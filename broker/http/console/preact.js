// Preact, its hooks and htm as one module.
// The ES module of the hooks imports the bare name 'preact', which needs an import map. So index.html loads the UMD builds.
// htm's bundle with Preact is no choice: its old Preact misplaces what follows a component whose last element is replaced.
import htm from './vendor/htm.module.js';

export const { render } = globalThis.preact;
export const { useCallback, useLayoutEffect, useRef, useState } = globalThis.preactHooks;
export const html = htm.bind(globalThis.preact.h);
