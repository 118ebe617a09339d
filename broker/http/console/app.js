import { render } from './preact.js';
import { Dialog, Problem, go, html, link, useEffect, usePoll, useRefusal, useState } from './parts.js';
import { Failed, hasLogin, logIn, logOut } from './api.js';
import { Overview } from './overview.js';

// The other screens are loaded when they are first opened.
const LOADERS = {
  Access: () => import('./access.js'),
  Application: () => import('./streams.js'),
  Applications: () => import('./streams.js'),
  Clients: () => import('./clients.js'),
  Connector: () => import('./connectors.js'),
  Connectors: () => import('./connectors.js'),
  Group: () => import('./groups.js'),
  Groups: () => import('./groups.js'),
  Mirrors: () => import('./mirrors.js'),
  Node: () => import('./nodes.js'),
  Nodes: () => import('./nodes.js'),
  OwnPassword: () => import('./access_forms.js'),
  Subject: () => import('./schemas.js'),
  Subjects: () => import('./schemas.js'),
  TeamOverview: () => import('./team.js'),
  Timeline: () => import('./timeline.js'),
  Topic: () => import('./topic.js'),
  Topics: () => import('./topics.js'),
  Trash: () => import('./trash.js'),
};
const loaded = new Map();

function Part({ part, ...rest }) {
  const [, again] = useState(0);
  const [error, setError] = useState(null);
  useEffect(() => {
    if (!loaded.has(part))
      LOADERS[part]().then(
        (found) => {
          loaded.set(part, found[part]);
          again((count) => count + 1);
        },
        () =>
          setError(
            new Failed({
              detail: 'This screen cannot be loaded.',
              hint: 'Reload the page: the node may have another release now.',
            }),
          ),
      );
  }, [part]);
  const found = loaded.get(part);
  return found
    ? html`<${found} ...${rest} />`
    : error
      ? html`<${Problem} error=${error} />`
      : html`<p class="empty">Loading ...</p>`;
}

const SCREENS = {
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
const JUMPS = {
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
const KEYS = [
  ['/', 'move to the filter'],
  ['Ctrl K', 'find a topic or group'],
  ['j, k, Enter', 'select the next or previous record, open it'],
  ['l', 'turn the live view on or off'],
  ['n', 'produce a record'],
  ['←, →, Home, End', 'select a value of a chart'],
  ['Enter', 'zoom into a chart'],
  ...Object.entries(JUMPS).map(([key, screen]) => [`g ${key}`, `go to ${SCREENS[screen]}`]),
  ['?', 'show this list'],
];

const isRange = ([name]) => name === 'range' || name === 'until';
const rangeOf = (address) => [...new URLSearchParams(address.split('?')[1])].filter(isRange);

// The range of the charts stays when a link leads to another screen, so that an incident can be followed.
function keepRange(event) {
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

// The URL holds the whole view state, so that it can be shared: #/topics?match=log&sort=-lag
function useAddress() {
  const read = () => {
    const [path, query = ''] = location.hash.slice(1).split('?');
    return {
      parts: path.split('/').filter(Boolean).map(decodeURIComponent),
      query: Object.fromEntries([...new URLSearchParams(query)].filter((each) => !isRange(each))),
    };
  };
  const [address, setAddress] = useState(read);
  useEffect(() => {
    const change = () => setAddress(read());
    addEventListener('hashchange', change);
    return () => removeEventListener('hashchange', change);
  }, []);
  const setQuery = (query) => {
    const text = new URLSearchParams([
      ...Object.entries(query).filter(([, value]) => value),
      ...rangeOf(location.hash),
    ]).toString();
    history.replaceState(null, '', link(...address.parts) + (text && `?${text}`));
    setAddress(read());
  };
  return { ...address, setQuery };
}

function LogIn({ done }) {
  const [user, setUser] = useState('');
  const [password, setPassword] = useState('');
  const [error, setError] = useState(null);
  const submit = async (event) => {
    event.preventDefault();
    try {
      await logIn(user, password);
      done();
    } catch (failed) {
      logOut();
      setError(failed);
    }
  };
  return html`<main>
    <h1>Log in</h1>
    <form onSubmit=${submit} class="tools">
      <label>
        User<input value=${user} onInput=${(event) => setUser(event.target.value)} autocomplete="username" required />
      </label>
      <label>
        Password<input
          type="password"
          value=${password}
          onInput=${(event) => setPassword(event.target.value)}
          autocomplete="current-password"
          required
        />
      </label>
      <button class="main">Log in</button>
    </form>
    <${Problem} error=${error} />
  </main>`;
}

function Jump({ close }) {
  const [text, setText] = useState('');
  const topics = usePoll(`v1/topics?limit=8&match=${encodeURIComponent(text)}`, 0);
  const groups = usePoll('v1/groups', 0);
  const found = [
    ...(topics.data?.topics || []).map((each) => ['topics', each.topic]),
    ...(groups.data?.groups || [])
      .filter((each) => each.group.toLowerCase().includes(text.toLowerCase()))
      .slice(0, 8)
      .map((each) => ['groups', each.group]),
  ];
  const open = (route) => {
    close();
    go(...route);
  };
  return html`<${Dialog} title="Go to" close=${close}>
    <form
      onSubmit=${(event) => {
        event.preventDefault();
        if (found[0]) open(found[0]);
      }}
    >
      <label>Topic or group<input value=${text} onInput=${(event) => setText(event.target.value)} autofocus /></label>
      <table>
        <tbody>
          ${found.map(
            (route) =>
              html`<tr class="row" key=${route.join()}>
                <td><a href=${link(...route)} onClick=${close}>${route[1]}</a></td>
                <td class="soft">${route[0].slice(0, -1)}</td>
              </tr>`,
          )}
        </tbody>
      </table>
    </form>
  <//>`;
}

const Keys = ({ close }) =>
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
  <//>`;

function useKeys(setDialog) {
  useEffect(() => {
    let before = '';
    const press = (event) => {
      if (event.key === 'k' && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        setDialog('jump');
        return;
      }
      if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest?.('input, textarea, select, dialog'))
        return;
      const screen = before === 'g' && JUMPS[event.key];
      before = before === 'g' ? '' : event.key;
      if (screen) {
        event.stopImmediatePropagation();
        go(screen);
      }
      if (event.key === '/') {
        event.preventDefault();
        document.querySelector('#filter')?.focus();
      }
      if (event.key === '?') setDialog('keys');
    };
    addEventListener('keydown', press, true);
    return () => removeEventListener('keydown', press, true);
  }, []);
}

const themes = { '': 'dark', dark: 'light', light: '' };
function setTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
  localStorage.setItem('theme', theme);
}

const MIRRORS_POLL_MS = 10000;

// Most clusters have no mirror, so that screen is listed only if there is one.
function Screens({ current }) {
  const { mirrors = [], role } = usePoll('v1/mirrors', MIRRORS_POLL_MS).data ?? {};
  const shown = Object.entries(SCREENS).filter(([key]) => key !== 'mirrors' || mirrors.length > 0);
  return html`${
      role &&
      html`<strong class=${`role ${role.role}`} title=${role.text}>${`${role.role}, term ${role.term}`}</strong>`
    }
    <nav aria-label="Screens">
      ${shown.map(
        ([key, title]) =>
          html`<a key=${key} href=${link(key)} aria-current=${key === current ? 'page' : null}>${title}</a>`,
      )}
    </nav>`;
}

// The permission is checked first, so that a team's visit leaves no refusal in the audit log.
function Home(props) {
  const refusal = useRefusal('describe', 'cluster');
  if (refusal === null) return html`<p class="empty">Loading ...</p>`;
  return refusal ? html`<${Part} part="TeamOverview" />` : html`<${Overview} ...${props} />`;
}

function App() {
  const {
    parts: [screen = 'overview', name, tab],
    query,
    setQuery,
  } = useAddress();
  const [login, setLogin] = useState(false);
  const [dialog, setDialog] = useState(null);
  const [theme, keepTheme] = useState(localStorage.getItem('theme') || '');
  useKeys(setDialog);
  useEffect(() => {
    const demand = () => setLogin(true);
    addEventListener('login', demand);
    return () => removeEventListener('login', demand);
  }, []);
  useEffect(() => {
    document.title = [name, SCREENS[screen], 'Ottla'].filter(Boolean).join(' · ');
  }, [screen, name]);
  if (login) return html`<${LogIn} done=${() => setLogin(false)} />`;
  const page =
    screen === 'topics'
      ? name
        ? html`<${Part} part="Topic" name=${name} tab=${tab} key=${name} query=${query} setQuery=${setQuery} />`
        : html`<${Part} part="Topics" query=${query} setQuery=${setQuery} />`
      : screen === 'groups'
        ? name
          ? html`<${Part} part="Group" name=${name} key=${name} />`
          : html`<${Part} part="Groups" query=${query} setQuery=${setQuery} />`
        : screen === 'schemas'
          ? name
            ? html`<${Part} part="Subject" name=${name} tab=${tab} key=${name} query=${query} setQuery=${setQuery} />`
            : html`<${Part} part="Subjects" query=${query} setQuery=${setQuery} />`
          : screen === 'connectors'
            ? name
              ? html`<${Part} part="Connector" name=${name} key=${name} query=${query} />`
              : html`<${Part} part="Connectors" query=${query} setQuery=${setQuery} />`
            : screen === 'streams'
              ? name
                ? html`<${Part} part="Application" name=${name} key=${name} />`
                : html`<${Part} part="Applications" query=${query} setQuery=${setQuery} />`
              : screen === 'timeline'
                ? html`<${Part} part="Timeline" query=${query} setQuery=${setQuery} />`
                : screen === 'trash'
                  ? html`<${Part} part="Trash" query=${query} setQuery=${setQuery} />`
                  : screen === 'mirrors'
                    ? html`<${Part} part="Mirrors" query=${query} setQuery=${setQuery} />`
                    : screen === 'clients'
                      ? html`<${Part}
                          part="Clients"
                          tab=${name}
                          instance=${tab}
                          key=${name}
                          query=${query}
                          setQuery=${setQuery}
                        />`
                      : screen === 'access'
                        ? html`<${Part} part="Access" tab=${name} query=${query} setQuery=${setQuery} />`
                        : screen === 'nodes'
                          ? name
                            ? html`<${Part} part="Node" name=${name} key=${name} query=${query} setQuery=${setQuery} />`
                            : html`<${Part} part="Nodes" />`
                          : html`<${Home} query=${query} setQuery=${setQuery} />`;
  return html`<header>
      <a class="brand" href=${link('overview')}>Ottla</a>
      <${Screens} current=${screen} />
      <button class="small" onClick=${() => setDialog('jump')}>Go to <kbd>Ctrl K</kbd></button>
      <button
        class="small"
        onClick=${() => {
          setTheme(themes[theme]);
          keepTheme(themes[theme]);
        }}
        title="Change the theme"
      >
        ${`Theme: ${theme || 'auto'}`}
      </button>
      ${
        hasLogin() &&
        html`<button class="small" onClick=${() => setDialog('password')}>My password</button>
          <button
            onClick=${() => {
              logOut();
              location.reload();
            }}
          >
            Log out
          </button>`
      }
    </header>
    <main>${page}</main>
    ${dialog === 'jump' && html`<${Jump} close=${() => setDialog(null)} />`}
    ${dialog === 'password' && html`<${Part} part="OwnPassword" close=${() => setDialog(null)} />`}
    ${dialog === 'keys' && html`<${Keys} close=${() => setDialog(null)} />`}`;
}

setTheme(localStorage.getItem('theme') || '');
addEventListener('click', keepRange);
render(html`<${App} />`, document.body);
