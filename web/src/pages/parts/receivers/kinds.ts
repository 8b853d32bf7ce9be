// The integrations that the receiver form can edit, and their fields.

/** Setting is a text field of an integration. key is its name in alertmanager.yml. */
interface Setting {
  key: string;
  label: string;
  placeholder?: string;
  hint?: string;
  type?: "password";
}

export const kinds = { slack: "Slack", email: "Email", webhook: "Webhook" };

export type Kind = keyof typeof kinds;

/** No field is marked as required, because the global section can supply a default. The server validates them. */
export const settings: Record<Kind, Setting[]> = {
  slack: [
    {
      key: "api_url",
      label: "Webhook URL",
      placeholder: "https://hooks.slack.com/services/…",
      hint: "The URL of an incoming webhook in Slack.",
    },
    { key: "channel", label: "Channel", placeholder: "#alerts", hint: "Optional." },
  ],
  email: [
    { key: "to", label: "To", placeholder: "oncall@example.com" },
    { key: "from", label: "From", placeholder: "duramen@example.com" },
    { key: "smarthost", label: "SMTP server", placeholder: "smtp.example.com:587", hint: "Host and port." },
    { key: "auth_username", label: "User name", hint: "Optional." },
    { key: "auth_password", label: "Password", type: "password", hint: "Optional." },
  ],
  webhook: [
    {
      key: "url",
      label: "URL",
      placeholder: "https://example.com/alerts",
      hint: "Receives a POST request with the alerts as JSON.",
    },
  ],
};
