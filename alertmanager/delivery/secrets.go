package delivery

import (
	"encoding/base64"
	"encoding/json"
	"html"
	"net/url"
	"os"
	"regexp"
	"strings"
	"unicode"

	"github.com/prometheus/alertmanager/notify"

	"github.com/duramendb/duramen/alertmanager/amconfig"
)

const (
	maxTextRunes = 300
	// scannedBytes is the length of the start of an error that can appear in a Result.
	scannedBytes = 2000
	// minPartBytes is the length from which a part of a URL or of a header counts as a secret.
	minPartBytes = 8
)

// likelySecret captures the secrets that are not in the configuration, such as the target of a redirect and
// a token that a server has issued.
var likelySecret = regexp.MustCompile(`(?i)(https?://[^\s"]+)|\b(?:parse|get|post|put|header) "((?:\\.|[^"\\])*)|` +
	`\b(?:bearer|basic|plain) ([\w.~+/=-]{8,})|_token\\?"?[=:] ?\\?"?([^\s"&]+)`)

// secrets lists the strings that must not appear in a Result. A response can repeat any part of the request.
type secrets []string

// add records the secrets in a setting or in its expansion.
func (s *secrets) add(f amconfig.Field, text string) {
	isParameter := strings.HasPrefix(f.Path, "http_config.http_headers.") ||
		strings.HasPrefix(f.Path, "http_config.oauth2.endpoint_params.") ||
		f.Path == "http_config.oauth2.token_url" || f.Path == "sigv4.access_key"
	if f.IsCredential() || isParameter && len(text) >= minPartBytes {
		*s = append(*s, text)
	}
}

// addFile records the content of a file in the operator's configuration.
func (s *secrets) addFile(f amconfig.Field, name string) {
	if !f.IsTemplate() && (strings.HasSuffix(f.Path, "_file") || strings.HasSuffix(f.Path, ".files")) {
		if content, err := os.ReadFile(name); err == nil { // The integration reports an unreadable file.
			*s = append(*s, strings.TrimSpace(string(content)))
		}
	}
}

// redact returns the start of text as one line without secrets.
func (s *secrets) redact(text string) string {
	// All secrets are marked before any is replaced, because they can overlap each other and the end.
	hidden := make([]bool, min(len(text), scannedBytes))
	hide := func(from, to int) {
		for i := from; i < min(to, len(hidden)); i++ {
			hidden[i] = true
		}
	}
	for _, match := range likelySecret.FindAllStringSubmatchIndex(text[:len(hidden)], -1) {
		for i := 2; i < len(match); i += 2 {
			hide(match[i], match[i+1])
		}
	}
	for _, secret := range *s {
		for _, part := range secretParts(secret) {
			for _, form := range encodings(part) {
				window := text[:min(len(text), len(hidden)+len(form))]
				for at := 0; form != ""; at += len(form) {
					i := strings.Index(window[at:], form)
					if i < 0 {
						break
					}
					at += i
					hide(at, at+len(form))
				}
			}
		}
	}

	var out strings.Builder
	for i, r := range text[:len(hidden)] {
		switch {
		case hidden[i] && (i == 0 || !hidden[i-1]):
			out.WriteString("<redacted>")
		case hidden[i]:
		case unicode.IsControl(r):
			out.WriteByte(' ')
		default:
			out.WriteRune(r)
		}
	}
	text, _ = notify.TruncateInRunes(strings.TrimSpace(out.String()), maxTextRunes)
	return text
}

// secretParts returns the secret itself. For a URL, it adds the parts that can be a credential.
func secretParts(secret string) []string {
	parts := []string{secret}
	u, err := url.Parse(secret)
	if err != nil || u.Host == "" {
		return parts
	}
	password, _ := u.User.Password()
	parts = append(parts, password)
	candidates := strings.FieldsFunc(u.RequestURI(), func(r rune) bool { return strings.ContainsRune("/?&=", r) })
	for _, part := range append(candidates, u.RequestURI(), u.User.Username()) {
		if len(part) < minPartBytes {
			continue
		}
		parts = append(parts, part)
		if decoded, err := url.QueryUnescape(part); err == nil && decoded != part {
			parts = append(parts, decoded)
		}
	}
	return parts
}

func encodings(secret string) []string {
	quoted, _ := json.Marshal(secret) // Every string can be encoded.
	return []string{
		secret, url.QueryEscape(secret), url.PathEscape(secret), (&url.URL{Path: secret}).EscapedPath(),
		html.EscapeString(secret), string(quoted[1 : len(quoted)-1]),
		base64.StdEncoding.EncodeToString([]byte(secret)),
	}
}
