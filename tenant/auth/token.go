package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/grafana/regexp"
)

// TokenPrefix starts every token that NewToken returns, so that secret scanners can recognize it.
const TokenPrefix = "dmn_"

// tokenPattern matches the tokens that NewToken returns.
var tokenPattern = regexp.MustCompile(TokenPrefix + "[a-z2-7]{52}")

// TokenHash is the SHA-256 hash of a token. The server stores only hashes. A token has 256 random
// bits, so a slow password hash would add no protection.
type TokenHash [sha256.Size]byte

// NewToken returns a new random token.
func NewToken() string {
	var random [32]byte
	rand.Read(random[:])
	return TokenPrefix + strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(random[:]))
}

// ReadToken returns the token in a file. It fails unless the file is a regular file with one token
// of NewToken.
func ReadToken(path string) (string, error) {
	const maxBytes = 100
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	var data []byte
	if info.Mode().IsRegular() && info.Size() <= maxBytes {
		if data, err = os.ReadFile(path); err != nil {
			return "", err
		}
	}
	token := strings.TrimSpace(string(data))
	if token == "" || tokenPattern.FindString(token) != token {
		return "", fmt.Errorf("%s contains no token", path)
	}
	return token, nil
}

// HashToken returns the hash of a token.
func HashToken(token string) TokenHash { return sha256.Sum256([]byte(token)) }

// String returns the hash in hexadecimal, as the credentials file lists it.
func (h TokenHash) String() string { return hex.EncodeToString(h[:]) }

// requestToken returns the token in the Authorization header, or "" if there is none. It accepts
// the schemes Bearer and Token, and the password of Basic. user is the user name of Basic.
func requestToken(r *http.Request) (token, user string) {
	scheme, value, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if strings.EqualFold(scheme, "Bearer") || strings.EqualFold(scheme, "Token") {
		return strings.TrimSpace(value), ""
	}
	user, token, _ = r.BasicAuth()
	return token, user
}
