package oidc

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
)

// Claims is the payload of a JWT. Its methods take the name of a claim, or a JSON pointer (RFC 6901).
type Claims map[string]any

// Text returns the value of a claim, or "" if it is not a string.
func (c Claims) Text(name string) string {
	text, _ := c.lookup(name).(string)
	return text
}

// Values returns the value of a claim, or its elements if it is a list. Numbers and booleans become
// text. Other types are omitted.
func (c Claims) Values(name string) (values []string) {
	value := c.lookup(name)
	list, ok := value.([]any)
	if !ok {
		list = []any{value}
	}
	for _, element := range list {
		switch element.(type) {
		case string, bool, json.Number:
			values = append(values, fmt.Sprint(element))
		}
	}
	return values
}

func (c Claims) lookup(name string) any {
	pointer, isPointer := strings.CutPrefix(name, "/")
	// Many issuers let a user enter any address. Some issuers encode the boolean as a string.
	if verified := c["email_verified"]; pointer == "email" && verified != true && verified != "true" {
		return nil
	}
	if !isPointer {
		return c[name]
	}

	var value any = map[string]any(c)
	for step := range strings.SplitSeq(pointer, "/") {
		switch parent := value.(type) {
		case map[string]any:
			value = parent[strings.ReplaceAll(strings.ReplaceAll(step, "~1", "/"), "~0", "~")]
		case []any:
			i, err := strconv.Atoi(step)
			if err != nil || i < 0 || i >= len(parent) {
				return nil
			}
			value = parent[i]
		default:
			return nil
		}
	}
	return value
}
