package credentials

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"math/big"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"
)

// hashes are those of "pass word", from OpenSSL and libxcrypt.
var hashes = []string{
	"$2y$04$abcdefghijklmnopqrstuuFcV8WPKEefLKdOWfX8pW1yTVya21P7a",
	"$apr1$saltsalt$qYpLAVWkBvXFyDme7.oc1/",
	"$1$saltsalt$1K7dkhtbTNVUwUicA5kOT1",
	"$5$saltsalt$9Wp9Qw4Ze8Jxq5F1Z3UnS47KFhc8AqhCRyxFDa8e660",
	"$5$rounds=1000$0123456789abcdef$mm66SB0awkWsKDo70eZ4vByGyq/teBZFJoLOvFuNna/",
	"$6$saltsalt$cc1KsgmlKYtCcnNH8.sv7Fe8mca8fAso5fHlNrb1VZa5WYQ.L3ChTcx06ID.LoaXZAf9CZNraK43XCp7LxKHl1",
	"$6$rounds=5000$saltsalt$cc1KsgmlKYtCcnNH8.sv7Fe8mca8fAso5fHlNrb1VZa5WYQ.L3ChTcx06ID.LoaXZAf9CZNraK43XCp7LxKHl1",
	"{SHA}2oguq15ANCGsJCWKX31fllwpyEk=",
	"{SSHA}UFAL1Y6rU6p3E9OM0Q51KWVEkV1zYWx0",
}

func TestHashesOfOtherToolsMatch(t *testing.T) {
	for _, text := range hashes {
		hash, err := ParseHash(text)
		if err != nil {
			t.Errorf("%s %v", text, err)
			continue
		}
		for _, password := range []string{"pass word", "pass wore", "", text, strings.Repeat("x", MaxPassword)} {
			if got := hash.MatchesPassword(password); got != (password == "pass word") {
				t.Errorf("%s matches %q: %v", text, password, got)
			}
		}
	}
}

func TestParseHtpasswd(t *testing.T) {
	got, err := ParseHtpasswd("# staff\r\n\r\nann:" + hashes[0] + ":Ann\r\nbob:" + hashes[1] + "\nann:" + hashes[2])
	if err != nil || len(got) != 2 || got["ann"] != hashes[0] || got["bob"] != hashes[1] {
		t.Errorf("got %v, %v", got, err)
	}
	for text, problem := range map[string]string{
		"":                         "no users",
		"\nann:hunter2":            "line 2 has no bcrypt",
		"hunter2":                  "line 1 has no bcrypt",
		"ann:{PLAIN}hunter2":       "has no bcrypt",
		"ann:" + hashes[0][:59]:    "has no bcrypt",
		"ann:$6$rounds=x$hunter2$": "has no bcrypt",
		":" + hashes[0]:            "no valid user name",
		"a\x00n:" + hashes[0]:      "no valid user name",
		"ann:" + strings.Replace(hashes[0], "$04$", "$13$", 1):       "bcrypt cost above 12",
		"ann:" + strings.Replace(hashes[4], "=1000$", "=900000$", 1): "round count above",
	} {
		_, err := ParseHtpasswd(text)
		if err == nil || !strings.Contains(err.Error(), problem) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: got %v, want %q", text, err, problem)
		}
	}
}

func TestPublicJWKS(t *testing.T) {
	private, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	set := func(keys ...any) []byte {
		text, err := json.Marshal(map[string]any{"keys": keys})
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	good := jose.JSONWebKey{Key: private, KeyID: "a"}
	weak := jose.JSONWebKey{Key: &rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), 1023), E: 65537}}
	public, err := PublicJWKS(set(map[string]string{"kty": "future"}, weak, good))
	if err != nil || strings.Contains(public, `"d"`) {
		t.Fatalf("got %s, %v, want no private part", public, err)
	}
	if keys, _, _ := ParseJWKS([]byte(public)); len(keys) != 1 || keys[0].KeyID != "a" ||
		!private.PublicKey.Equal(keys[0].Key) {
		t.Errorf("got %s, want the one usable key", public)
	}
	for problem, text := range map[string][]byte{
		"has a symmetric key": set(good, jose.JSONWebKey{Key: []byte("hunter2")}),
		"has no ECDSA key":    set(weak, jose.JSONWebKey{Key: private, Use: "enc"}),
		"is not a JSON Web":   []byte(`{"k": hunter2}`),
		"has more than":       make([]byte, MaxJWKS+1),
	} {
		if _, err := PublicJWKS(text); err == nil || !strings.HasPrefix(err.Error(), problem) {
			t.Errorf("got %v, want %q", err, problem)
		}
	}
}
