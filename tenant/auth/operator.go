package auth

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"io"
	"net"
	"net/http"
	"net/url"
)

// The operator token belongs to one process and has all permissions. It is stored in the data
// directory, whose readers can access all data anyway. A client sends it like any other token.
//
// duramenctl finds the token without a setting:
//
//  1. It sends a request to a loopback address, with any value in OperatorHeader.
//  2. The server responds with 401. OperatorHeader has a nonce and the path of the token file.
//  3. If duramenctl can read the file, it repeats the request with an OperatorProof in the header.
//
// It does not send the token itself, because any local user can listen on a loopback port and
// name the file of another server. A proof is valid only for one address and one run of a server.
const (
	// OperatorHeader is the header of all three steps. It is separate from the Authorization
	// header, which basic authentication may need.
	OperatorHeader = "X-Duramen-Operator"
	// OperatorTokenFile is the name of the token file in the data directory.
	OperatorTokenFile = "operator-token"

	// maxDiscardedBytes limits the body that is read before a challenge. A client that is still
	// sending when the server closes the connection may not receive the response.
	maxDiscardedBytes = 4 << 20
)

// Operator describes the operator token of a process. The zero value accepts no token.
type Operator struct {
	Token string
	// Path is the absolute path of the token file.
	Path string
	// DefaultTenant applies with a credentials file, to requests that select no tenant. It may be empty.
	DefaultTenant string
}

// OperatorProof returns the proof that a client has the token. address is the IP address and the
// port that the client has connected to.
func OperatorProof(token, nonce, address string) string {
	mac := hmac.New(sha256.New, []byte(token))
	mac.Write([]byte(address + " " + nonce))
	return hex.EncodeToString(mac.Sum(nil))
}

// ParseOperatorChallenge returns the nonce and the path of the token file. Both are empty if the
// response is no challenge.
func ParseOperatorChallenge(res *http.Response) (nonce, path string) {
	if res.StatusCode != http.StatusUnauthorized {
		return "", ""
	}
	values, _ := url.ParseQuery(res.Header.Get(OperatorHeader))
	return values.Get("nonce"), values.Get("path")
}

// localOperator recognizes the holder of the operator token.
type localOperator struct {
	Operator

	nonce      string
	credential *Credential
}

func newLocalOperator(o Operator) *localOperator {
	// The names in a credentials file have no spaces, so this name is unique.
	return &localOperator{o, rand.Text(), &Credential{
		Name: "local operator", Tenants: []string{"*"}, May: ^Permission(0), defaultTenant: o.DefaultTenant,
	}}
}

// sent reports whether the operator has sent r. token is the token of the Authorization header.
func (o *localOperator) sent(r *http.Request, token string) bool {
	return o.Token != "" && (equalSecrets(token, o.Token) || o.hasProof(r))
}

func (o *localOperator) hasProof(r *http.Request) bool {
	proof := r.Header.Get(OperatorHeader)
	if proof == "" {
		return false
	}
	address := loopbackAddress(r)
	return address != "" && equalSecrets(proof, OperatorProof(o.Token, o.nonce, address))
}

// challenge responds with a challenge if a local client requests one, or has sent an invalid proof.
// It reports whether it has responded.
func (o *localOperator) challenge(w http.ResponseWriter, r *http.Request) bool {
	if r.Header.Get(OperatorHeader) == "" || o.Token == "" || loopbackAddress(r) == "" || o.hasProof(r) {
		return false
	}
	_, _ = io.CopyN(io.Discard, r.Body, maxDiscardedBytes) // The response is the same after an error.
	w.Header().Set(OperatorHeader, url.Values{"nonce": {o.nonce}, "path": {o.Path}}.Encode())
	http.Error(w, "missing proof of the operator token", http.StatusUnauthorized)
	return true
}

// loopbackAddress returns the address at which r has arrived, or "" if that is no loopback address.
func loopbackAddress(r *http.Request) string {
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr); ok && local.IP.IsLoopback() {
		return local.String()
	}
	return ""
}

func equalSecrets(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
