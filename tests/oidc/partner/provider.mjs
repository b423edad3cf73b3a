// npm's oidc-provider on loopback: node provider.mjs FOLDER_WITH_NODE_MODULES. Prints its issuer.
// Beside its own endpoints, /browser plays a person and /actions plays the token service of GitHub's runners.
import { generateKeyPairSync } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';

const { default: Provider } = await import(createRequire(`${process.argv[2]}/`).resolve('oidc-provider'));
const server = createServer().listen(0, '127.0.0.1');
await once(server, 'listening');
const issuer = `http://127.0.0.1:${server.address().port}`;
const job = { repository: 'acme/shop', ref: 'refs/heads/main', ref_type: 'branch', event_name: 'push' };
const client = { redirect_uris: [], response_types: [] };
const seen = [];

const provider = new Provider(issuer, {
  clients: [
    {
      ...client,
      client_id: 'fairway',
      client_secret: 'a secret+with/odd:characters',
      grant_types: ['urn:ietf:params:oauth:grant-type:device_code', 'refresh_token'],
    },
    { ...client, client_id: 'runner', client_secret: 'runner', grant_types: ['client_credentials'] },
  ],
  jwks: { keys: [generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' })] },
  claims: { openid: ['sub'], profile: ['preferred_username'], groups: ['groups'] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, preferred_username: sub, groups: ['shop-devs'] }) }),
  extraTokenClaims: (_, token) => (token.kind === 'ClientCredentials' ? job : undefined),
  rotateRefreshToken: true,
  features: {
    deviceFlow: { enabled: true },
    clientCredentials: { enabled: true },
    revocation: { enabled: true },
    resourceIndicators: { getResourceServerInfo: (_, audience) => ({ audience, scope: '', accessTokenFormat: 'jwt' }) },
  },
});
provider.on('grant.success', (context) => seen.push(context.oidc.params.grant_type.split(':').pop()));
provider.on('grant.revoked', () => seen.push('revoked'));

async function browse(start, login) {
  const cookies = new Map();
  let url = start;
  let body;
  for (let page = 0; page < 20; page += 1) {
    const headers = { cookie: [...cookies.values()].join('; ') };
    const response = await fetch(url, { method: body ? 'POST' : 'GET', body, headers, redirect: 'manual' });
    for (const line of response.headers.getSetCookie()) cookies.set(line.split('=')[0], line.split(';')[0]);
    const html = await response.text();
    const next = response.headers.get('location') ?? html.match(/<form[^>]* action="([^"]+)"/)?.[1];
    if (!next) return html.match(/<title>(.*?)<\/title>/)?.[1] ?? html;
    const hidden = [...html.matchAll(/<input type="hidden" name="(\w+)" value="([^"]*)"/g)].map((each) => each.slice(1));
    const typed = html.includes('name="login"') ? [['login', login], ['password', 'any']] : [];
    body = response.headers.has('location') ? undefined : new URLSearchParams([...hidden, ...typed]);
    url = new URL(next, url);
  }
  return 'too many pages';
}

async function mint(audience) {
  const headers = { authorization: `Basic ${btoa('runner:runner')}` };
  const body = new URLSearchParams({ grant_type: 'client_credentials', resource: audience });
  const answer = await (await fetch(`${issuer}/token`, { method: 'POST', headers, body })).json();
  return JSON.stringify({ value: answer.access_token });
}

const serve = provider.callback();
server.on('request', async (request, response) => {
  const { pathname, searchParams: query } = new URL(request.url, issuer);
  if (pathname === '/browser') response.end(await browse(query.get('url'), query.get('login')));
  else if (pathname === '/seen') response.end(seen.join(' '));
  else if (pathname !== '/actions') serve(request, response);
  else if (request.headers.authorization === 'Bearer of-the-job') response.end(await mint(query.get('audience')));
  else response.writeHead(401).end();
});
console.log(`issuer ${issuer}`);
