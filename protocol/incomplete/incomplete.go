// Package incomplete creates and recognizes the warnings of a read that may lack acknowledged samples.
//
// Such a warning is called a gap. Its text identifies it, because only the text passes between processes and
// reaches clients. See docs/concepts/cluster-reads.md#incomplete-data.
package incomplete

import (
	"fmt"
	"strings"
)

// phrase is part of the HTTP API. Clients search warnings for it.
const phrase = "may be missing"

// Warning returns a gap. samples describes the affected samples, and reason follows the word "because".
func Warning(samples, reason string) error {
	return fmt.Errorf("%s %s because %s", samples, phrase, reason)
}

// Temporary returns a gap that ends when enough ingesters are complete again.
func Temporary(reason string) error { return Warning(recentSamples, reason) }

const recentSamples = "recent samples"

// IsTemporary reports whether text comes from Temporary.
func IsTemporary(text string) bool {
	return IsWarning(text) && strings.Contains(text, recentSamples+" "+phrase)
}

// IsWarning reports whether the text of an annotation is a gap. The annotations of PromQL never are, although
// they can quote any label value.
func IsWarning(text string) bool {
	return strings.Contains(text, phrase) && !strings.HasPrefix(text, "PromQL ")
}
