// The clients that are connected to any node, their traffic, and the metrics that Kafka clients report about themselves.
import { link } from './address.js';
import { Filter, Sort, usePages } from './lists.js';
import { html } from './preact.js';
import { Loaded, useRead } from './reads.js';
import { bytes, duration, rate, whole } from './text.js';
import { shortened } from './traffic.js';

const Tabs = ({ tab }) =>
  html`<h1>Clients</h1>
    <nav class="tabs" aria-label="Client sections">
      <a href=${link('clients')} aria-current=${tab ? null : 'page'}>Connected</a>
      <a href=${link('clients', 'metrics')} aria-current=${tab ? 'page' : null}>Client metrics</a>
    </nav>`;
// All names and values here are the client's own text.
function Metrics({ instance, query, setQuery }) {
  const poll = useRead(`v1/client-metrics/${encodeURIComponent(instance)}`, 10000);
  const wanted = (query.match || '').toLowerCase();
  return html`<${Loaded} of=${poll}>
    ${({ client, software, user, age_s: age, metrics }) => {
      const found = metrics.filter((each) =>
        `${each.name} ${Object.values(each.attributes).join(' ')}`.toLowerCase().includes(wanted),
      );
      return html`<h2>${client || instance} <span class="soft">${software}</span></h2>
        <p class="soft">Reported ${duration(age)} ago${user !== 'ANONYMOUS' && ` by ${user}`}</p>
        <div class="tools"><${Filter} query=${query} setQuery=${setQuery} /></div>
        ${
          found.length === 0
            ? html`<p class="empty">${wanted ? 'No metric matches.' : 'This client has reported no metrics.'}</p>`
            : html`<table class="words">
                <thead>
                  <tr>
                    <th>Metric</th>
                    <th class="number">Value</th>
                  </tr>
                </thead>
                <tbody>
                  ${found.map(
                    (each) =>
                      html`<tr class="row" key=${each.name + JSON.stringify(each.attributes)}>
                        <td>
                          ${each.name}
                          <span class="soft">
                            ${Object.entries(each.attributes)
                              .map(([key, value]) => `${key}=${value}`)
                              .join(' ')}
                          </span>
                        </td>
                        <td class="number">${each.value.toLocaleString('en', { maximumFractionDigits: 3 })}</td>
                      </tr>`,
                  )}
                </tbody>
              </table>`
        }`;
    }}
  <//>`;
}

function Reporting({ query, setQuery }) {
  const poll = usePages(
    `v1/client-metrics?limit=200&match=${encodeURIComponent(query.match || '')}&sort=client`,
    10000,
  );
  return html`<${Loaded} of=${poll}>
    ${({ clients, total }) =>
      total === 0 && !query.match
        ? html`<div class="empty">
            <p>Kafka clients can report their own metrics, such as how long records wait in them. To enable this:</p>
            <pre>ottla config set telemetry.clients=on</pre>
            <p>
              Clients with librdkafka 2.5 or Java 3.7 and later report every 30 seconds, from their next connection on.
            </p>
          </div>`
        : html`<div class="tools"><${Filter} query=${query} setQuery=${setQuery} /></div>
            ${
              total === 0
                ? html`<p class="empty">No client matches.</p>`
                : html`<table class="words">
                      <thead>
                        <tr>
                          <th>Client</th>
                          <th>User</th>
                          <th class="number">Metrics</th>
                          <th class="number">Reported</th>
                        </tr>
                      </thead>
                      <tbody>
                        ${clients.map(
                          (row) =>
                            html`<tr class="row" key=${row.instance}>
                              <td>
                                <a href=${link('clients', 'metrics', row.instance)}>${row.client || row.instance}</a>
                                <div class="soft">${row.software}</div>
                              </td>
                              <td class=${row.user === 'ANONYMOUS' ? 'soft' : ''}>
                                ${row.user === 'ANONYMOUS' ? 'none' : row.user}
                              </td>
                              <td class="number">${whole(row.count)}</td>
                              <td class="number">${duration(row.age_s)} ago</td>
                            </tr>`,
                        )}
                      </tbody>
                    </table>
                    ${poll.footer('clients')}`
            }`}
  <//>`;
}

export function Clients({ tab, instance, query, setQuery }) {
  if (!tab) return html`<${Tabs} /> <${Connected} query=${query} setQuery=${setQuery} />`;
  return html`<${Tabs} tab=${tab} /> ${
      instance
        ? html`<${Metrics} instance=${instance} query=${query} setQuery=${setQuery} />`
        : html`<${Reporting} query=${query} setQuery=${setQuery} />`
    }`;
}

function Connected({ query, setQuery }) {
  const { match = '', sort = '-bytes_in_per_s' } = query;
  const poll = usePages(`v1/clients?limit=200&match=${encodeURIComponent(match)}&sort=${encodeURIComponent(sort)}`);
  const by = [sort, (name) => setQuery({ ...query, sort: name })];
  return html`<div class="tools"><${Filter} query=${query} setQuery=${setQuery} /></div>
    <${Loaded} of=${poll}>
      ${({ clients, total, unanswered }) =>
        html` ${unanswered.map(
          (each) =>
            html`<p class="note" key=${each.node}>The clients of n${each.node} are missing: ${each.problem}</p>`,
        )}
        ${
          total === 0
            ? html`<p class="empty">${match ? 'No client matches.' : 'No client is connected.'}</p>`
            : html`<table class="words">
                  <thead>
                    <tr>
                      <${Sort} by=${by} name="client">Client <//>
                      <${Sort} by=${by} name="user">User<//>
                      <th class="small">Node</th>
                      <th class="number small">Age</th>
                      <${Sort} by=${by} name="requests_per_s" number small>Requests <//>
                      <${Sort} by=${by} name="bytes_in_per_s" number>Bytes in <//>
                      <${Sort} by=${by} name="bytes_out_per_s" number>Bytes out<//>
                    </tr>
                  </thead>
                  <tbody>
                    ${clients.map(
                      (row) =>
                        html`<tr class="row" key=${`${row.node} ${row.address}`}>
                          <td title=${row.software}>
                            ${shortened(row.client || row.software || row.port)}
                            <span class="soft small">${row.client && row.software} ${row.address}</span>
                            ${
                              row.throttled_ms > 0 &&
                              html`<span class="warn">throttled for ${whole(row.throttled_ms)} ms</span>`
                            }
                          </td>
                          <td class=${row.user === 'ANONYMOUS' ? 'soft' : ''}>
                            ${row.user === 'ANONYMOUS' ? 'none' : row.user}
                          </td>
                          <td class="small">n${row.node}</td>
                          <td class="number small">${duration(row.open_s)}</td>
                          <td class="number small">${rate(row.requests_per_s)}</td>
                          <td class="number">${rate(row.bytes_in_per_s, bytes)}</td>
                          <td class="number">${rate(row.bytes_out_per_s, bytes)}</td>
                        </tr>`,
                    )}
                  </tbody>
                </table>
                <p class="soft">
                  ${total === 1 ? '1 connection' : `${whole(total)} connections`}. Those of HTTP clients are listed
                  while a request is in flight. ${poll.buttons}
                </p>`
        }`}
    <//>`;
}
