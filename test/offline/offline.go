// Package offline keeps tests from contacting other hosts, even if the code under test is broken.
//
// A test must use loopback addresses as its destinations. This package covers the destinations that a
// test cannot choose, such as the endpoints that a cloud library derives from its environment.
package offline

import (
	"context"
	"errors"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
)

// closedPort is a loopback address on which no server listens.
const closedPort = "127.0.0.1:1"

// Environ returns the variables that send the HTTP requests of a program to a closed loopback port,
// unless their destination is loopback. They also hide the cloud identity of the machine.
func Environ() []string {
	const url = "http://" + closedPort
	variables := []string{
		"HTTP_PROXY=" + url, "HTTPS_PROXY=" + url, "http_proxy=" + url, "https_proxy=" + url,
		"NO_PROXY=localhost,127.0.0.1,::1", "no_proxy=localhost,127.0.0.1,::1",
		"GCE_METADATA_HOST=" + closedPort, "AWS_EC2_METADATA_SERVICE_ENDPOINT=" + url, "AWS_ENDPOINT_URL_STS=" + url,
		"AZURE_AUTHORITY_HOST=https://" + closedPort, "MSI_ENDPOINT=" + url,
	}
	for name := range strings.FieldsSeq(`AWS_WEB_IDENTITY_TOKEN_FILE AWS_ROLE_ARN
		AWS_CONTAINER_CREDENTIALS_RELATIVE_URI AWS_CONTAINER_CREDENTIALS_FULL_URI AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE
		GOOGLE_APPLICATION_CREDENTIALS AZURE_FEDERATED_TOKEN_FILE AZURE_CLIENT_ID IDENTITY_ENDPOINT`) {
		variables = append(variables, name+"=")
	}
	return variables
}

// Isolate applies Environ to this process, and lets it resolve only the names in the hosts file. Call it
// in TestMain, because package net/http reads the proxy variables once.
func Isolate() {
	for _, variable := range Environ() {
		name, value, _ := strings.Cut(variable, "=")
		// Both calls fail only for an invalid name.
		if value == "" {
			_ = os.Unsetenv(name)
		} else {
			_ = os.Setenv(name, value)
		}
	}
	net.DefaultResolver.PreferGo = true
	net.DefaultResolver.Dial = func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("tests do not use DNS")
	}
}

// destination matches the host of an HTTP URL, an S3 endpoint or a mail server.
var destination = regexp.MustCompile(
	`(?:https?://|(?:endpoint|smarthost)(?:=|: *)["']?(?:https?://)?)(?:[^\s/@]*@)?(\[[0-9a-f:]+\]|[\w.-]+)`)

// RequireLoopback ends the test if a script or a configuration names a destination other than loopback.
// Call it before an example of the documentation runs, because a text replacement may have missed a host.
func RequireLoopback(t testing.TB, text string) {
	t.Helper()
	if host := firstOtherHost(text); host != "" {
		t.Fatalf("%s is not a loopback address, in:\n%s", host, text)
	}
}

func firstOtherHost(text string) string {
	for _, match := range destination.FindAllStringSubmatch(text, -1) {
		if host := strings.Trim(match[1], "[]"); host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return host
		}
	}
	return ""
}
