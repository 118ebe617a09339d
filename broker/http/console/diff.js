// The differences between two texts, line by line.
import { html } from './preact.js';
import { whole } from './text.js';

const EDITS_MAX = 2000;
const CONTEXT = 4;

// The shortest edit script by Myers' algorithm, as one of ' ', '-' and '+' for each line. Null beyond EDITS_MAX edits.
// `rounds[edits][diagonal + edits]` is the furthest line of `before` that so many edits reach on a diagonal.
function editScript(before, after) {
  const rounds = [];
  const reached = (edits, diagonal) => rounds[edits][diagonal + edits];
  const adds = (edits, diagonal) =>
    diagonal === -edits || (diagonal !== edits && reached(edits - 1, diagonal - 1) < reached(edits - 1, diagonal + 1));
  const start = (edits, diagonal) =>
    edits === 0 ? 0 : adds(edits, diagonal) ? reached(edits - 1, diagonal + 1) : reached(edits - 1, diagonal - 1) + 1;
  const trace = (last) => {
    let script = '';
    for (let edits = last, diagonal = before.length - after.length; edits >= 0; edits--) {
      const sign = edits === 0 ? '' : adds(edits, diagonal) ? '+' : '-';
      script = sign + ' '.repeat(reached(edits, diagonal) - start(edits, diagonal)) + script;
      diagonal += sign === '+' ? 1 : -1;
    }
    return script;
  };
  for (let edits = 0; edits <= EDITS_MAX; edits++) {
    rounds.push(new Int32Array(2 * edits + 1));
    for (let diagonal = -edits; diagonal <= edits; diagonal += 2) {
      let at = start(edits, diagonal);
      while (at < before.length && before[at] === after[at - diagonal]) at++;
      rounds[edits][diagonal + edits] = at;
      if (at === before.length && at - diagonal === after.length) return trace(edits);
    }
  }
  return null;
}

// All lines of both texts as { sign, text }, or null if they differ too much.
export function diffLines(beforeText, afterText) {
  const [before, after] = [beforeText.split('\n'), afterText.split('\n')];
  const script = editScript(before, after);
  let [left, right] = [0, 0];
  return (
    script &&
    [...script].map((sign) => {
      const text = sign === '+' ? after[right] : before[left];
      if (sign !== '+') left++;
      if (sign !== '-') right++;
      return { sign, text };
    })
  );
}

// Replaces each run of lines that are far from any change by its length.
function collapse(lines) {
  const rows = [];
  lines.forEach((line, at) => {
    if (lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some((near) => near.sign !== ' ')) rows.push(line);
    else if (rows.at(-1)?.skipped) rows.at(-1).skipped++;
    else rows.push({ ...line, skipped: 1 });
  });
  return rows;
}

const Row = ({ sign, text, skipped }) =>
  skipped > 1
    ? html`<span class="soft">${`  ... ${whole(skipped)} unchanged lines`}</span>`
    : html`<${{ '+': 'ins', '-': 'del', ' ': 'span' }[sign]}>${`${sign} ${text}`}<//>`;

export function Diff({ before, after }) {
  if (before === after) return html`<p class="empty">No differences.</p>`;
  const lines = diffLines(before, after);
  if (lines === null)
    return html`<p class="note">More than ${whole(EDITS_MAX)} lines differ, so both versions are shown in full.</p>
      <pre>${before}</pre>
      <pre>${after}</pre>`;
  const count = (sign) => whole(lines.filter((line) => line.sign === sign).length);
  return html`<p class="soft">Lines: ${count('+')} added, ${count('-')} removed.</p>
    <pre class="diff">${collapse(lines).map(Row)}</pre>`;
}
