// The Tokens view of the Tenants page. It shows the last use of each token, which verifies a rotation.
import { fetchJSON } from "../api";
import { ErrorMessage, PartialResultWarning, Text } from "../components";
import { useRequest } from "../request";
import { Table, type Column } from "../table";
import { formatAgo, formatRoughDuration } from "../time";

interface Token {
  credential: string;
  hash_prefix: string;
  tenants: string[];
  may: string[];
  until?: string;
  last_use?: string;
}

/** TokenList is the response of api/v1/tokens. */
interface TokenList {
  tokens: Token[];
  truncated?: boolean;
  since?: string;
  missing?: { member: string; zone?: string; reason: string }[];
}

const millis = (time?: string) => (time ? Date.parse(time) : 0);

function expiry({ until }: Token) {
  if (!until) return <span class="dim">Never</span>;
  const left = (millis(until) - Date.now()) / 1000;
  return <span title={until}>{left > 0 ? `in ${formatRoughDuration(left)}` : "Expired"}</span>;
}

const columns: Column<Token>[] = [
  { name: "credential", value: t => t.credential, render: t => <Text maxLength={48}>{t.credential}</Text> },
  {
    name: "hash",
    value: t => t.hash_prefix,
    render: t => <code>{t.hash_prefix}</code>,
    tooltip: "The start of token_sha256 in the credentials file",
  },
  { name: "tenants", value: t => t.tenants.join(", "), wideOnly: true },
  { name: "permissions", value: t => t.may.join(", "), wideOnly: true },
  { name: "expires", value: t => millis(t.until), render: expiry },
  {
    name: "last use",
    value: t => millis(t.last_use),
    render: t => (t.last_use ? formatAgo(millis(t.last_use)) : <span class="dim">None recorded</span>),
  },
];

export default function Tokens({ tenant }: { tenant: string }) {
  const { data, failure, reload } = useRequest(
    signal => fetchJSON<TokenList>("api/v1/tokens", { tenant }, { signal }),
    [tenant],
    30,
  );
  return (
    <>
      <ErrorMessage failure={failure} onRetry={reload} />
      <PartialResultWarning members={data?.missing} />
      {data && (
        <Table
          rows={data.tokens}
          columns={columns}
          id={t => t.credential + t.hash_prefix}
          sort="credential"
          name="sort_tokens"
          empty={data.since ? "No token is listed." : "The server has no credentials file (auth.credentials_file)."}
        />
      )}
      {data?.since && (
        <p class="dim">
          {tenant && `These tokens cover the tenant ${tenant}. `}The records began {formatAgo(millis(data.since))}.
          {data.truncated && " The list is truncated. Select a tenant at the top of the page."}
        </p>
      )}
    </>
  );
}
