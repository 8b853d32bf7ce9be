package pushgateway

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

var validPaths = map[string]string{
	"job/a":                             "job/a",
	"job/a/":                            "job/a",
	"job/a/z/1/b/2":                     "job/a/b/2/z/1",
	"job/a/b/1/b/2":                     "job/a/b/2",
	"job@base64/YS9i":                   "job/a%2Fb",
	"job/a%2Fb":                         "job/a%2Fb",
	"job/a/path@base64/L3Zhci90bXA":     "job/a/path/%2Fvar%2Ftmp",
	"job/a/path@base64/L3Zhci90bXA=":    "job/a/path/%2Fvar%2Ftmp",
	"job/a/instance@base64/=":           "job/a/instance@base64/=",
	"job/a+b%20c/instance/%C3%A4:9100":  "job/a+b%20c/instance/%C3%A4:9100",
	"job/a/instance/x%2Fzone%2Fsuspect": "job/a/instance/x%2Fzone%2Fsuspect",
}

var invalidPaths = map[string]string{
	"job/":                               "job name in the path is empty",
	"job/a/b":                            "has no value",
	"job@base64/=":                       "job name in the path is empty",
	"job/a/b@base64/!":                   "illegal base64",
	"job/a/b/%zz":                        "invalid URL escape",
	"job/a/b/%ff":                        "not valid UTF-8",
	"job/a/b@base64/_w":                  "not valid UTF-8",
	"job/a/b-c/1":                        "the name must match",
	"job/a//1":                           "the name must match",
	"job/a/__name__/x":                   "reserved",
	"job/a/push_group/job%2Fb":           "reserved",
	"job/a" + strings.Repeat("/b/1", 64): "more than 64 labels",
}

func TestParseGroup(t *testing.T) {
	for path, want := range validPaths {
		g, err := parseGroup("/metrics/" + path)
		require.NoError(t, err, path)
		require.Equal(t, want, g.String(), path)
	}
	for path, want := range invalidPaths {
		_, err := parseGroup("/metrics/" + path)
		require.ErrorContains(t, err, want, path)
		require.Equal(t, errkind.Invalid, errkind.Of(err), path)
	}
}

// FuzzParseGroup checks that the canonical path of a group parses to the same group. Two different
// groups therefore never have the same value of push_group.
func FuzzParseGroup(f *testing.F) {
	for _, paths := range []map[string]string{validPaths, invalidPaths} {
		for path := range paths {
			f.Add(path)
		}
	}
	f.Fuzz(func(t *testing.T, path string) {
		g, err := parseGroup("/metrics/" + path)
		if err != nil {
			require.Equal(t, errkind.Invalid, errkind.Of(err))
			return
		}
		again, err := parseGroup("/metrics/" + g.String())
		require.NoError(t, err)
		require.Equal(t, g, again)
	})
}
