import { JUMPS, SCREENS, go, keepRange, link, useAddress } from './address.js';
import { Failed, LATE_MS, hasLogin, logOut } from './api.js';
import { Overview } from './overview.js';
import { Dialog, Field, cluster } from './parts.js';
import { html, render, useEffect, useState } from './preact.js';
import { ReadStatus, SLOW_POLL_MS, UNREAD, classOf, useRead, useRefusal, withStatus } from './reads.js';
import { clock } from './text.js';

// The file of each part that is loaded when it is first shown.
const FILES = {
  Access: 'access',
  Application: 'streams',
  Applications: 'streams',
  Clients: 'clients',
  Connector: 'connectors',
  Connectors: 'connectors',
  Group: 'groups',
  Groups: 'groups',
  Keys: 'shortcuts',
  LogIn: 'login',
  Matches: 'shortcuts',
  Mirrors: 'mirrors',
  Node: 'nodes',
  Nodes: 'nodes',
  OwnPassword: 'login',
  Subject: 'schemas',
  Subjects: 'schemas',
  TeamOverview: 'team',
  Timeline: 'timeline',
  Topic: 'topic',
  Topics: 'topics',
  Trash: 'trash',
};

const loaded = new Map();

function Part({ part, ...rest }) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (loaded.has(part)) return undefined;
    const fail = () =>
      setState({
        part,
        error: new Failed({
          detail: 'This screen cannot be loaded.',
          hint: 'Reload the page: the node may be down, or have another release.',
        }),
      });
    const timer = setTimeout(fail, LATE_MS);
    import(`./${FILES[part]}.js`).then((found) => {
      loaded.set(part, found[part]);
      setState({});
    }, fail);
    return () => clearTimeout(timer);
  }, [part]);
  if (loaded.has(part)) return html`<${loaded.get(part)} ...${rest} />`;
  return html`<${ReadStatus} of=${withStatus({ ...UNREAD, error: state.part === part && state.error })} />`;
}

// This field is there at once, for the keys that follow Ctrl K.
function Jump({ close }) {
  const [choice, setChoice] = useState({ text: '', moves: [] });
  const press = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step && event.key !== 'Enter') return;
    event.preventDefault();
    setChoice((last) => (step ? { ...last, moves: [...last.moves, step] } : { ...last, isChosen: true }));
  };
  return html`<${Dialog} title="Go to" close=${close}>
    <${Field}
      name="Topic or group"
      value=${choice.text}
      set=${(text) => setChoice({ text, moves: [] })}
      onKeyDown=${press}
      autofocus
    />
    <${Part} part="Matches" ...${choice} close=${close} />
  <//>`;
}

function useKeys(setDialog) {
  useEffect(() => {
    let before = '';
    const press = (event) => {
      if (event.key === 'k' && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        setDialog('Jump');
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
      if (event.key === '?') setDialog('Keys');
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

// Most clusters have no mirror, so that screen is listed only if there is one.
function Screens({ current }) {
  const { mirrors = [], role } = useRead('v1/mirrors', SLOW_POLL_MS).data ?? {};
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
  if (refusal === null) return html`<p class="loading">Loading ...</p>`;
  return refusal ? html`<${Part} part="TeamOverview" />` : html`<${Overview} ...${props} />`;
}

// The parts of each screen: its list, and the page of one item.
const PARTS = {
  topics: ['Topics', 'Topic'],
  groups: ['Groups', 'Group'],
  schemas: ['Subjects', 'Subject'],
  connectors: ['Connectors', 'Connector'],
  streams: ['Applications', 'Application'],
  nodes: ['Nodes', 'Node'],
  timeline: ['Timeline'],
  trash: ['Trash'],
  mirrors: ['Mirrors'],
};

function Page({ parts: [screen, name, tab], ...view }) {
  if (screen === 'clients') return html`<${Part} part="Clients" tab=${name} instance=${tab} ...${view} />`;
  if (screen === 'access') return html`<${Part} part="Access" tab=${name} ...${view} />`;
  if (!Object.hasOwn(PARTS, screen)) return html`<${Home} ...${view} />`;
  const [list, item = list] = PARTS[screen];
  return html`<${Part} part=${name ? item : list} key=${name} name=${name} tab=${tab} ...${view} />`;
}

const SESSION_POLL_MS = 4000;

function Console() {
  const address = useAddress();
  const [screen = 'overview', name] = address.parts;
  const [dialog, setDialog] = useState(null);
  const [theme, keepTheme] = useState(localStorage.getItem('theme') || '');
  // A node answers this by itself. If it does not, all of the page is old, also what is read seldom or only once.
  const session = useRead('v1/session', SESSION_POLL_MS);
  const isOutdated = session.status === 'outdated';
  cluster.name = session.data?.cluster ?? null;
  useKeys(setDialog);
  useEffect(() => {
    document.title = [name, SCREENS[screen], cluster.name, 'Ottla'].filter(Boolean).join(' · ');
  }, [screen, name, cluster.name]);
  const changeTheme = () => {
    setTheme(themes[theme]);
    keepTheme(themes[theme]);
  };
  const leave = () => {
    logOut();
    location.reload();
  };
  return html`<header>
      <a class="brand" href=${link('overview')}>Ottla</a>
      ${cluster.name && html`<strong class="cluster" title=${`Cluster: ${cluster.name}`}>${cluster.name}</strong>`}
      <${Screens} current=${screen} />
      <button class="small" onClick=${() => setDialog('Jump')}>Go to <kbd>Ctrl K</kbd></button>
      <button class="small" onClick=${changeTheme} title="Change the theme">${`Theme: ${theme || 'auto'}`}</button>
      ${
        hasLogin() &&
        html`<button class="small" onClick=${() => setDialog('OwnPassword')}>My password</button>
          <button onClick=${leave}>Log out</button>`
      }
    </header>
    ${
      isOutdated &&
      html`<p class="banner" role="alert">
        <strong>This page is out of date: it shows the state of ${clock(session.at)}.</strong> ${session.error.message}
        ${session.error.hint}
      </p>`
    }
    <main class=${classOf(session)}><${Page} ...${address} /></main>
    ${
      dialog &&
      html`<${dialog === 'Jump' ? Jump : Part}
        part=${dialog}
        key=${dialog}
        user=${session.data?.user}
        close=${() => setDialog(null)}
      />`
    }`;
}

function App() {
  const [login, setLogin] = useState(false);
  useEffect(() => {
    const demand = () => setLogin(true);
    addEventListener('login', demand);
    return () => removeEventListener('login', demand);
  }, []);
  return login ? html`<${Part} part="LogIn" done=${() => setLogin(false)} />` : html`<${Console} />`;
}

// The first click on a button may send a form, or open or close a dialog. So the second one of a double click would
// send again, or hit whatever is there now. Only a button outside of forms, such as Next, takes both.
let firstClicked = null;
function dropSecondClick(event) {
  const button = event.target.closest?.('button');
  if (event.detail < 2) firstClicked = button;
  else if (firstClicked && (button !== firstClicked || button.form)) {
    event.preventDefault();
    event.stopPropagation();
  }
}

setTheme(localStorage.getItem('theme') || '');
addEventListener('click', dropSecondClick, true);
addEventListener('click', keepRange);
render(html`<${App} />`, document.body);
