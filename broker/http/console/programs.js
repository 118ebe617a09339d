// The components that the screens of connectors and streams applications share.
import { html, link } from './parts.js';
import { whole } from './text.js';

export const Topics = ({ names, none = '–' }) => (names.length === 0 ? html`<span class="soft">${none}</span>`
  : names.map((name, number) => html`${number > 0 && ', '}<a key=${name} href=${link('topics', name)}>${name}</a>`));

// Records that could not be handled, with a link to them.
export const Dead = ({ count, topic }) => html`<div><dt>Dead letters</dt><dd class=${count ? 'warn' : ''}>${count ? html`<a href=${link('topics', topic)}>${whole(count)}</a>` : 'none'}</dd></div>`;
