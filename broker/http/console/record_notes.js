// What a list of records lacks, and why.
import { html } from './preact.js';
import { counted } from './text.js';

const NAMED_MAX = 20;

function named(partitions) {
  const more = partitions.length > NAMED_MAX ? ` and ${partitions.length - NAMED_MAX} more` : '';
  return `${partitions.length === 1 ? 'partition' : 'partitions'} ${partitions.slice(0, NAMED_MAX).join(', ')}${more}`;
}

export function Omissions({ list: { unavailable, gaps, undecoded, example } }) {
  const deleted = gaps.reduce((sum, gap) => sum + gap.to - gap.from, 0);
  return html`${
    unavailable.length > 0 &&
    html`<p class="note bad wrap" role="alert">
      The records of ${named(unavailable.map((each) => each.partition))} are missing: ${unavailable[0].problem}
    </p>`
  }
  ${
    deleted > 0 &&
    html`<p class="note wrap">
      ${counted(deleted, 'offset')} of ${named([...new Set(gaps.map((gap) => gap.partition))])} had already been
      deleted.
    </p>`
  }
  ${
    undecoded > 0 &&
    html`<p class="note wrap">
      ${counted(undecoded)} could not be decoded, so matches may be missing.
      <span class="soft">
        Offset ${example.offset} of partition ${example.partition}: ${example.reason.replace(/\.$/, '')}.
      </span>
    </p>`
  }`;
}
