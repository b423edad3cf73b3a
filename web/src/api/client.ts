// The connection to the gateway: the client of Control, and the session's key.
import { type CallOptions, Code, ConnectError, createClient, type Interceptor } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { Control } from "../gen/api_pb";
import { sessionKey, signIn } from "./session";

export const ALL_TENANTS = "*";

const withSession: Interceptor = (next) => async (request) => {
  request.header.set("Fairway-Key", sessionKey());
  try {
    return await next(request);
  } catch (error) {
    if (ConnectError.from(error).code === Code.Unauthenticated) signIn();
    throw error;
  }
};

export const control = createClient(
  Control,
  createConnectTransport({ baseUrl: "/", useBinaryFormat: true, interceptors: [withSession] }),
);

/** Options of a call about one tenant, or of a read of ALL_TENANTS. */
export function inTenant(tenant: string, signal?: AbortSignal): CallOptions {
  return { headers: { "Fairway-Tenant": tenant }, signal };
}

/** What to tell the user of a failed call. */
export function errorText(error: unknown): string {
  const { rawMessage, cause } = ConnectError.from(error);
  return cause instanceof TypeError ? "The server of this page does not answer." : rawMessage;
}
