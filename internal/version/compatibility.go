package version

import (
	"net/url"
	"strconv"
	"strings"
)

// FormatLevel is the level of the persistent formats that this build writes. The build reads all earlier
// levels. docs/development/compatibility.md lists the levels and the rules.
const FormatLevel = 4

// Protocol is the version of all messages between the members of a cluster. Members with different
// versions reject each other, so no message needs a fallback. Releases before 0.4.0 have no version.
const Protocol = 1

// ClusterTag returns the text with which a member identifies itself in gossip and in gRPC calls.
// The cluster ID is "" if the member does not know it yet.
//
// The ID is escaped, so that releases without a protocol version cannot mistake the tag for an ID.
func ClusterTag(protocol int, cluster string) string {
	return tagPrefix + strconv.Itoa(protocol) + ":" + url.PathEscape(cluster)
}

// ParseClusterTag reverses ClusterTag. It returns any other text as a cluster ID with protocol -1.
func ParseClusterTag(tag string) (protocol int, cluster string) {
	rest, tagged := strings.CutPrefix(tag, tagPrefix)
	number, escaped, _ := strings.Cut(rest, ":")
	protocol, numberErr := strconv.Atoi(number)
	cluster, escapeErr := url.PathUnescape(escaped)
	if !tagged || numberErr != nil || escapeErr != nil {
		return -1, tag
	}
	return protocol, cluster
}

const tagPrefix = "protocol-"
