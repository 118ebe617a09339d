// The dialogs of the keyboard: the one that finds a topic or group, and the list of keys.
import { JUMPS, SCREENS, go, link } from './address.js';
import { Dialog } from './parts.js';
import { html, useEffect } from './preact.js';
import { ReadStatus, useRead } from './reads.js';

const SHOWN = 8;

// The first names, and the exact one in any case.
const firstOf = (names, text) => names.filter((name, at) => at < SHOWN || name === text);

// The topics and groups that match `text`. `moves` are the steps of the selection, which begins at the exact match.
export function Matches({ text, moves, isChosen, close }) {
  const topics = useRead(`v1/topics?limit=200&match=${encodeURIComponent(text)}`, 0);
  const groups = useRead('v1/groups', 0);
  const matching = (groups.data?.groups ?? [])
    .map((each) => each.group)
    .filter((name) => name.toLowerCase().includes(text.toLowerCase()));
  const found = [
    ...firstOf(
      (topics.data?.topics ?? []).map((each) => each.topic),
      text,
    ).map((name) => ['topics', name]),
    ...firstOf(matching, text).map((name) => ['groups', name]),
  ];
  const exact = found.findIndex(([, name]) => name === text);
  const selected = moves.reduce((at, step) => Math.max(0, Math.min(found.length - 1, at + step)), Math.max(0, exact));
  // An Enter before the response waits for it.
  useEffect(() => {
    if (!isChosen || topics.status === 'loading' || found.length === 0) return;
    close();
    go(...found[selected]);
  });
  return html`<table>
      <tbody>
        ${found.map(
          (route, at) =>
            html`<tr class=${at === selected ? 'row selected' : 'row'} key=${route.join()}>
              <td><a href=${link(...route)} aria-current=${at === selected} onClick=${close}>${route[1]}</a></td>
              <td class="soft">${route[0].slice(0, -1)}</td>
            </tr>`,
        )}
      </tbody>
    </table>
    <${ReadStatus} of=${topics.current ? groups : topics} />
    ${
      found.length === 0 &&
      topics.current &&
      groups.current?.unanswered.length === 0 &&
      html`<p class="empty">No topic or group matches.</p>`
    }`;
}

const KEYS = [
  ['/', 'move to the filter'],
  ['Ctrl K', 'find a topic or group'],
  ['j, k', 'show the next or the previous record'],
  ['↓, ↑, Escape', 'while a record is shown: the same, and close it'],
  ['Ctrl Enter', 'send a form'],
  ['l', 'turn the live view on or off'],
  ['n', 'produce a record'],
  ['←, →, Home, End', 'select a value of a chart'],
  ['Enter', 'zoom into a chart'],
  ...Object.entries(JUMPS).map(([key, screen]) => [`g ${key}`, `go to ${SCREENS[screen]}`]),
  ['?', 'show this list'],
];

export const Keys = ({ close }) =>
  html`<${Dialog} title="Keyboard shortcuts" close=${close}>
    <table>
      <tbody>
        ${KEYS.map(
          ([key, what]) =>
            html`<tr key=${key}>
              <td><kbd>${key}</kbd></td>
              <td>${what}</td>
            </tr>`,
        )}
      </tbody>
    </table>
    <menu><button onClick=${close}>Close</button></menu>
  <//>`;
