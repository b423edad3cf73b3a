// Where users reach an app or a service.
import { Card } from "../components/card";
import { Facts } from "../components/values";
import type { ServiceUrl } from "../gen/api_pb";

const OPENS_IN_BROWSER = /^https?:\/\/[^*]+$/;

export function Urls({ urls, shownMax = urls.length }: { urls: ServiceUrl[]; shownMax?: number }) {
  if (!urls.length) return null;
  return (
    <ul class="urls" aria-label="URLs">
      {urls.slice(0, shownMax).map(({ url }) => (
        <li key={url}>
          {OPENS_IN_BROWSER.test(url) ? (
            <a href={url} target="_blank" rel="noopener noreferrer">
              {url}
            </a>
          ) : (
            url
          )}
        </li>
      ))}
      {urls.length > shownMax && <li class="muted">and more</li>}
    </ul>
  );
}

export function UrlsByService({ urls }: { urls: ServiceUrl[] }) {
  if (!urls.length) return null;
  const of = (name: string) => <Urls urls={urls.filter(({ service }) => service === name)} />;
  return (
    <Card title="URLs">
      <Facts facts={Object.fromEntries(urls.map(({ service }) => [service, of(service)]))} />
    </Card>
  );
}
