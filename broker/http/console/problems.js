// The problems that the nodes have found. They rank, fold and word them; this only shows them.
import { resourceOf } from './address.js';
import { html } from './preact.js';
import { counted } from './text.js';

const SHOWN = 5;

export function Finding({ of }) {
  const { text, href } = resourceOf(of.subject, of.facts);
  return html`<p class=${`note finding ${{ error: 'bad', advice: 'advice' }[of.severity] ?? ''}`}>
    ${of.text} <span class="soft">${of.hint}</span> ${href && html`<a class="inline" href=${href}>Show ${text}</a>`}
  </p>`;
}

const findings = (rows) => rows.map((each) => html`<${Finding} of=${each} />`);

// `of` is a response of v1/problems or v1/cluster.
export function Problems({ of: { problems, problem_count: count, advice, unexamined } }) {
  return html`<section class="problems" aria-label="Problems">
    ${findings(problems.slice(0, SHOWN))}
    ${
      count > SHOWN &&
      html`<details>
        <summary>${counted(count - SHOWN, 'more problem')}</summary>
        ${findings(problems.slice(SHOWN))}
        ${count > problems.length && html`<p class="soft">To see all: <code>ottla doctor</code></p>`}
      </details>`
    }
    ${count === 0 && unexamined.length === 0 && html`<p class="note good none">No problems.</p>`}
    ${
      unexamined.length > 0 &&
      html`<p class="soft none">${count === 0 && 'No problems so far.'} Not examined yet: ${unexamined.join(', ')}.</p>`
    }
    ${
      advice.length > 0 &&
      html`<details>
        <summary>${counted(advice.length, 'piece')} of advice</summary>
        ${findings(advice)}
      </details>`
    }
  </section>`;
}
