package offline

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFirstOtherHost(t *testing.T) {
	for text, want := range map[string]string{
		"curl http://localhost:9009/ready https://u:p@127.0.0.2 http://[::1]:1": "",
		"endpoint: http://127.0.0.1:1":                                          "",
		"-old.url=http://localhost:1 -new.url=http://cortex:8080":               "cortex",
		"s3://metrics/?endpoint=s3.example.net:9000":                            "s3.example.net",
		"smtp_smarthost: 'mail.example.net:25'":                                 "mail.example.net",
	} {
		require.Equal(t, want, firstOtherHost(text), text)
	}
}
