// The screens, and the address, which holds the whole state of a view, so that it can be shared.
import { useEffect, useState } from './preact.js';

export const SCREENS = {
  overview: 'Overview',
  timeline: 'Timeline',
  topics: 'Topics',
  groups: 'Groups',
  schemas: 'Schemas',
  connectors: 'Connectors',
  streams: 'Streams',
  mirrors: 'Mirrors',
  nodes: 'Nodes',
  clients: 'Clients',
  access: 'Access',
};

// The key after g that leads to a screen.
export const JUMPS = {
  o: 'overview',
  e: 'timeline',
  t: 'topics',
  g: 'groups',
  m: 'schemas',
  k: 'connectors',
  s: 'streams',
  n: 'nodes',
  c: 'clients',
  a: 'access',
};

const isRange = ([name]) => name === 'range' || name === 'until';
const rangeOf = (address) => [...new URLSearchParams(address.split('?')[1])].filter(isRange);

// The range of the charts stays when a link leads to another screen, so that an incident can be followed.
export function keepRange(event) {
  const address = event.target.closest?.('a[href^="#/"]')?.getAttribute('href');
  const range = rangeOf(location.hash);
  if (
    !address ||
    !range.length ||
    rangeOf(address).length ||
    event.defaultPrevented ||
    event.ctrlKey ||
    event.metaKey ||
    event.shiftKey
  )
    return;
  event.preventDefault();
  location.hash = `${address}${address.includes('?') ? '&' : '?'}${new URLSearchParams(range)}`;
}

// A part that is not valid percent-encoding, such as 100%, was typed as it is.
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function readAddress() {
  const [path, ...query] = location.hash.slice(1).split('?');
  return {
    parts: path.split('/').filter(Boolean).map(decoded),
    query: Object.fromEntries([...new URLSearchParams(query.join('?'))].filter((each) => !isRange(each))),
  };
}

// The parts and the query of an address such as #/topics?match=log&sort=-lag
export function useAddress() {
  const [address, setAddress] = useState(readAddress);
  useEffect(() => {
    const change = () => setAddress(readAddress());
    addEventListener('hashchange', change);
    return () => removeEventListener('hashchange', change);
  }, []);
  const setQuery = (query) => {
    const text = new URLSearchParams([
      ...Object.entries(query).filter(([, value]) => value),
      ...rangeOf(location.hash),
    ]).toString();
    history.replaceState(null, '', link(...address.parts) + (text && `?${text}`));
    setAddress(readAddress());
  };
  return { ...address, setQuery };
}

export const link = (...parts) => '#/' + parts.map(encodeURIComponent).join('/');
export const go = (...parts) => {
  location.hash = link(...parts);
};

export const connectorLink = (name, workers) =>
  link('connectors', name) + (workers && workers !== 'connect' ? `?group=${encodeURIComponent(workers)}` : '');

const PAGES = { topic: 'topics', group: 'groups', node: 'nodes', streams: 'streams' };

// The name and the page of the resource of an event or a problem, such as topic:orders. `href` is null without a page.
export function resourceOf(resource, facts = {}) {
  const [, type, name] = /^([^:]*):?(.*)$/s.exec(resource);
  if (type === 'connector') {
    const [, workers = facts.workers, own] = /^(?:([^/]*)\/)?(.*)$/s.exec(name);
    return { type, text: `connector ${own}`, href: connectorLink(own, workers) };
  }
  if (type === 'queue' && facts.group) return { type, text: `queue ${name}`, href: link('groups', facts.group) };
  if (type === 'mirror') return { type, text: `mirror ${name}`, href: link('mirrors') };
  if (!Object.hasOwn(PAGES, type)) return { type, text: resource, href: null };
  return { type, text: type === 'node' ? `node n${name}` : `${type} ${name}`, href: link(PAGES[type], name) };
}
