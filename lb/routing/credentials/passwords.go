// Package credentials parses password hashes and JSON Web Key Sets, so that the
// controller accepts exactly those that the proxy can use.
//
// It does no I/O, and its errors never quote their input.
package credentials

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/tg123/go-htpasswd"
)

// Anyone can make a proxy compute a hash, so these limit one to about 0.3 s of CPU.
const (
	maxBcryptCost = 12
	maxRounds     = 700_000
	// MaxPassword is htpasswd's own limit, in bytes. The cost of SHA-crypt grows
	// with the length.
	MaxPassword = 255
)

// format is a type of hash. If its syntax has a group, that is the cost.
type format struct {
	syntax  *regexp.Regexp
	parse   htpasswd.PasswdParser
	cost    string
	maxCost int
}

// formats is stricter than the library, which accepts hashes that never match.
var formats = sync.OnceValue(func() []format {
	const digit, salt = `[./0-9A-Za-z]`, `[./+\w-]{1,16}`
	const rounds = `(?:rounds=([1-9]\d{3,8})\$)?`
	whole := func(pattern string) *regexp.Regexp { return regexp.MustCompile("^" + pattern + "$") }
	return []format{
		{whole(`\$2[aby]\$(0[4-9]|[1-3]\d)\$` + digit + `{53}`), htpasswd.AcceptBcrypt, "bcrypt cost", maxBcryptCost},
		{whole(`\$5\$` + rounds + salt + `\$` + digit + `{43}`), htpasswd.AcceptCryptSha, "round count", maxRounds},
		{whole(`\$6\$` + rounds + salt + `\$` + digit + `{86}`), htpasswd.AcceptCryptSha, "round count", maxRounds},
		{syntax: whole(`\$(?:apr1|1)\$[^$]{0,8}\$` + digit + `{22}`), parse: htpasswd.AcceptMd5},
		{syntax: whole(`\{SHA\}.{28}`), parse: htpasswd.AcceptSha},
		{syntax: whole(`\{SSHA\}.{28,128}`), parse: htpasswd.AcceptSsha},
	}
})

// Hash is a parsed password hash.
type Hash interface {
	// MatchesPassword may take a long time.
	MatchesPassword(password string) bool
}

// ParseHash parses one hash. Its error is a predicate: "has no ...".
func ParseHash(text string) (Hash, error) {
	for _, f := range formats() {
		groups := f.syntax.FindStringSubmatch(text)
		if groups == nil {
			continue
		}
		if cost, _ := strconv.Atoi(groups[len(groups)-1]); f.maxCost > 0 && cost > f.maxCost {
			return nil, fmt.Errorf("has a %s above %d", f.cost, f.maxCost)
		}
		if hash, err := f.parse(text); err == nil && hash != nil {
			return hash, nil
		}
	}
	return nil, errors.New(`has no bcrypt, SHA-crypt, MD5-crypt or {SHA} hash: create one with "htpasswd -B"`)
}

// ParseHtpasswd returns the hash of each user in lines of NAME:HASH[:COMMENT].
// As in nginx, a user's first line counts.
func ParseHtpasswd(text string) (map[string]string, error) {
	hashes := map[string]string{}
	number := 0
	for line := range strings.Lines(text) {
		number++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, rest, _ := strings.Cut(line, ":")
		hash, _, _ := strings.Cut(rest, ":")
		if name == "" || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
			return nil, fmt.Errorf("line %d has no valid user name", number)
		}
		if _, err := ParseHash(hash); err != nil {
			return nil, fmt.Errorf("line %d %w", number, err)
		}
		if _, seen := hashes[name]; !seen {
			hashes[name] = hash
		}
	}

	if len(hashes) == 0 {
		return nil, errors.New("it has no users")
	}
	return hashes, nil
}
