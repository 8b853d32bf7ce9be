package exposition

import (
	"bytes"
	"slices"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// blanks separate the tokens of a line.
const blanks = " \t"

// normalize returns a copy of body in the strict syntax of Prometheus' parsers. It converts CR LF.
// Except in OpenMetrics, it also converts the spellings that the Pushgateway accepts. It overwrites buffer.
func normalize(buffer, body []byte, openMetrics bool, r *remotewrite.Request) ([]byte, error) {
	size := len(body) + bytes.Count(body, []byte("#")) + 2 // A comment can grow, and the parser adds a newline.
	if err := r.Charge(size); err != nil {
		return nil, err
	}

	text := slices.Grow(buffer[:0], size)
	for line := range bytes.Lines(body) {
		if err := r.Charge(costStep); err != nil {
			return nil, err
		}
		line = bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("\r"))
		if !openMetrics {
			line = bytes.TrimLeft(line, blanks) // The parser would make indentation a part of the metric name.
		}
		if comment, ok := bytes.CutPrefix(line, []byte("#")); ok && !openMetrics {
			text = appendComment(text, comment)
		} else {
			text = append(text, line...)
		}
		text = append(text, '\n')
	}
	return text, nil
}

// appendComment appends a comment, given without its "#", if it is a complete HELP or TYPE line.
func appendComment(text, comment []byte) []byte {
	keyword, rest := cutToken(bytes.TrimLeft(comment, blanks))
	name, value := cutToken(rest)
	switch {
	case len(value) == 0:
		return text
	case string(keyword) == "TYPE":
		value = bytes.ToLower(bytes.TrimRight(value, blanks))
	case string(keyword) != "HELP":
		return text
	}

	text = append(text, '#')
	for _, token := range [...][]byte{keyword, name, value} {
		text = append(append(text, ' '), token...)
	}
	return text
}

// cutToken splits text at the first blanks that are not quoted.
func cutToken(text []byte) (token, rest []byte) {
	for i, quoted := 0, false; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case '"':
			quoted = !quoted
		case ' ', '\t':
			if !quoted {
				return text[:i], bytes.TrimLeft(text[i:], blanks)
			}
		}
	}
	return text, nil
}
