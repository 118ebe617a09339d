import { html, useEffect, useRef, useState } from './parts.js';
import { request } from './api.js';
import { counted, exactOffsets } from './text.js';

const ENOUGH = 100;
const RESPONSE_MAX = 500;
export const MANY = 10000;

// Whether every record was searched in full.
export const isComplete = (search) => search?.more === null && search.undecoded === 0;

export const Undecoded = ({ search }) =>
  search?.undecoded > 0 &&
  html`<p class="note wrap">
    ${counted(search.undecoded)} could not be decoded, so matches may be missing.${' '}
    <span class="soft">
      Offset ${search.example.offset} of partition ${search.example.partition}:
      ${search.example.reason.replace(/\.$/, '')}.
    </span>
  </p>`;

// Searches a whole topic, from its newest record back, until there are enough records or the user stops it.
export function useSearch(topic, partition, find) {
  const [state, setState] = useState(null);
  const [error, setError] = useState(null);
  const running = useRef(null);
  const stop = () => {
    running.current?.abort();
    running.current = null;
    setState((last) => last && { ...last, busy: false });
  };
  const run = async (wanted = ENOUGH) => {
    const mine = new AbortController();
    let { found, searched, more, undecoded, example, byIndex } = state || {
      found: [],
      searched: 0,
      more: '',
      undecoded: 0,
      example: null,
    };
    const enough = found.length + wanted;
    running.current = mine;
    setError(null);
    try {
      do {
        setState((last) => ({ backTo: null, ...last, found, searched, more, undecoded, example, busy: true }));
        const query = new URLSearchParams({
          find,
          more,
          limit: Math.min(wanted, RESPONSE_MAX),
          ...(partition === '' ? {} : { partition }),
        });
        const response = exactOffsets(
          await (
            await request(`v1/topics/${encodeURIComponent(topic)}/search?${query}`, { signal: mine.signal })
          ).text(),
        );
        found = [...found, ...response.records].sort((a, b) => b.timestamp - a.timestamp);
        searched += response.searched;
        more = response.more;
        undecoded += response.undecoded;
        example ??= response.undecoded_example;
        byIndex ||= response.by_index;
        setState((last) => ({
          found,
          searched,
          more,
          undecoded,
          example,
          byIndex,
          busy: more !== null,
          backTo: response.back_to ?? last.backTo,
        }));
      } while (more !== null && found.length < enough);
      setState((last) => ({ ...last, busy: false }));
    } catch (failed) {
      if (failed.name !== 'AbortError') {
        setError(failed);
        stop();
      }
    }
  };
  useEffect(() => {
    setState(null);
    setError(null);
    return () => running.current?.abort();
  }, [topic, partition, find]);
  return { state, error, run, stop };
}
