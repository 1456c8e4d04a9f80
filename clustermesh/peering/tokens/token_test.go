package tokens

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"time"
)

func sampleToken() Token {
	t := New()
	t.Mesh = "causeway"
	t.Cluster = "west"
	t.Endpoints = []string{
		"172.29.2.11:7958", "[fd00::1]:7958", "west.example:7958",
	}
	t.Authority[0] = 7
	t.Expires = time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	return t
}

func TestTokenIsReadAsItWasWritten(t *testing.T) {
	want := sampleToken()
	for _, around := range []string{"%s", "  %s\r\n", "\n\n\t%s \n"} {
		got, err := Parse(fmt.Sprintf(around, want.String()))
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestTokenIsRefused(t *testing.T) {
	text := sampleToken().String()
	sealed := func(body string) string {
		sum := sha256.Sum256([]byte(body))
		return Prefix + base64.RawURLEncoding.EncodeToString(append([]byte(body), sum[:4]...))
	}
	bad := func(change func(*Token)) string {
		token := sampleToken()
		change(&token)
		return token.String()
	}
	for _, tc := range []struct{ text, want string }{
		{"", "not a token"},
		{"hello", "not a token"},
		{"CM1." + text[4:], "not a token"},
		{text[:3], "not a token"},
		{"cm2." + text[4:], "newer Causeway version"},
		{"cm12.x", "newer Causeway version"},
		{Prefix, "truncated or mistyped"},
		{text[:len(text)-1], "truncated or mistyped"},
		{text[:40], "truncated or mistyped"},
		{text + "A", "truncated or mistyped"},
		{text + text, "truncated or mistyped"},
		{text[:50] + "!" + text[51:], "truncated or mistyped"},
		{text[:50] + "\n" + text[50:], "as one line"},
		{text[:50] + " " + text[50:], "as one line"},
		{Prefix + strings.Repeat("A", maxToken), "the maximum is"},
		{sealed("\x80"), "invalid contents"},
		{sealed("anything"), "invalid contents"},
		{bad(func(t *Token) { t.Cluster = "West\x1b[31m" }), "DNS label"},
		{bad(func(t *Token) { t.Mesh = "" }), "mesh name"},
		{bad(func(t *Token) { t.Secret = []byte("short") }), "wrong length"},
		{bad(func(t *Token) { t.ID = "aaaa" }), "wrong length"},
		{bad(func(t *Token) { t.Endpoints = nil }), "0 endpoints"},
		{bad(func(t *Token) { t.Endpoints = make([]string, 9) }), "9 endpoints"},
		{bad(func(t *Token) { t.Endpoints = []string{"west"} }), "host:port"},
		{bad(func(t *Token) { t.Endpoints = []string{"west:0"} }), "1 to 65535"},
		{bad(func(t *Token) { t.Endpoints = []string{"a\nb:80"} }), "host:port"},
		{bad(func(t *Token) { t.Expires = time.Unix(1, 0) }), "expiry time is invalid"},
	} {
		_, err := Parse(tc.text)
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%.60q: got %v, want %q", tc.text, err, tc.want)
		}
	}
}

// Any single mistyped character is detected, and the error does not quote the
// token.
func TestTokenMistyped(t *testing.T) {
	token := sampleToken()
	text := token.String()
	for i := len(Prefix); i < len(text); i++ {
		for _, c := range "Ab9-_" {
			typed := text[:i] + string(c) + text[i+1:]
			if typed == text {
				continue
			}
			_, err := Parse(typed)
			if err == nil || strings.Contains(err.Error(), text[10:20]) {
				t.Fatalf("character %d: %v", i, err)
			}
		}
	}
}

func TestTokenIsNotLogged(t *testing.T) {
	var out bytes.Buffer
	token := sampleToken()
	slog.New(slog.NewTextHandler(&out, nil)).Info("made", "token", token)
	if text := out.String(); strings.Contains(text, Prefix) || !strings.Contains(text, token.ID) {
		t.Errorf("logged %q", text)
	}
}

func FuzzParseToken(f *testing.F) {
	f.Add(sampleToken().String())
	f.Add("cm1.")
	f.Add("cm2.AAAA")
	f.Fuzz(func(t *testing.T, text string) {
		token, err := Parse(text)
		if err != nil {
			return
		}
		if token.String() != strings.TrimSpace(text) {
			t.Errorf("%q is read, and written as %q", text, token.String())
		}
	})
}

// FuzzToken parses inputs with a valid checksum, which FuzzParseToken rarely
// finds.
func FuzzToken(f *testing.F) {
	raw, _ := base64.RawURLEncoding.DecodeString(sampleToken().String()[len(Prefix):])
	f.Add(raw[:len(raw)-checksumSize])
	f.Fuzz(func(t *testing.T, body []byte) {
		sum := sha256.Sum256(body)
		text := Prefix + base64.RawURLEncoding.EncodeToString(append(body, sum[:checksumSize]...))
		token, err := Parse(text)
		if err != nil {
			return
		}
		again, err := Parse(token.String())
		if err != nil || !reflect.DeepEqual(again, token) {
			t.Errorf("%+v is read as %+v: %v", token, again, err)
		}
	})
}

func FuzzTokenRecord(f *testing.F) {
	id := "aaaaaaaaaaaaa"
	f.Add(EncodeRecord(Record{ID: id, Secret: make([]byte, 32)}))
	f.Fuzz(func(t *testing.T, value []byte) {
		if r, err := DecodeRecord(Key(id), value); err == nil {
			if _, err := json.Marshal(r); err == nil && len(EncodeRecord(r)) == 0 {
				t.Error("written as nothing")
			}
		}
	})
}
