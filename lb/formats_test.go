package lb_test

import (
	"bytes"
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/codec"
	"causeway/lb"
)

// example matches a key and the JSON after it in docs/develop/formats.md.
var example = regexp.MustCompile("(?s)Key `([^`]+)`[^\n]*\n?[^\n]*:\n\n```json\n(.*?)```")

// TestDocumentedFormats checks the examples in docs/develop/formats.md against
// the decoders and encoders.
func TestDocumentedFormats(t *testing.T) {
	page, err := os.ReadFile("../docs/develop/formats.md")
	if err != nil {
		t.Fatal(err)
	}

	examples := example.FindAllStringSubmatch(string(page), -1)
	if blocks := strings.Count(string(page), "```json"); len(examples) != blocks || blocks != 8 {
		t.Errorf("%d examples in %d blocks of JSON, want 8", len(examples), blocks)
	}
	for _, e := range examples {
		key := e[1]
		value := []byte(e[2])
		encoded, err := recode(key, value)
		if err != nil {
			t.Error(err)
			continue
		}
		if !sameJSON(t, value, encoded) {
			t.Errorf("%s: the page says\n%s, the encoder writes\n%s", key, value, encoded)
		}
	}
	if labels := identity.LabelsKey("east", identity.Labels{"app": "shop", identity.NamespaceLabel: "web"}); !strings.Contains(string(page),
		strings.TrimPrefix(labels, "causeway/v1/")) {
		t.Errorf("the page hasn't %s", labels)
	}
}

// recode decodes a documented value and encodes it again.
func recode(key string, value []byte) ([]byte, error) {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, "causeway/v1/"), "/")
	switch kind {
	case "cluster":
		c, err := identity.DecodeCluster(key, value)
		return identity.EncodeCluster(c), err
	case "heartbeat":
		h, err := identity.DecodeHeartbeat(key, value)
		return identity.EncodeHeartbeat(h), err
	case "nodes":
		n, err := identity.DecodeNode(key, value)
		return identity.EncodeNode(n), err
	case "addresses":
		a, err := identity.DecodeAddress(key, value)
		return identity.EncodeAddress(a), err
	case "identities":
		i, err := identity.DecodeIdentity(key, value)
		return identity.EncodeIdentity(i), err
	case "services":
		s, err := lb.DecodeService(key, value)
		return lb.EncodeService(s), err
	default:
		s, err := lb.DecodeSlice(key, value)
		if err != nil {
			return nil, err
		}
		return codec.Expand(lb.EncodeSlice(s))
	}
}

// sameJSON compares JSON values, ignoring the order of object members.
func sameJSON(t *testing.T, a, b []byte) bool {
	normal := func(doc []byte) string {
		var v any
		d := json.NewDecoder(bytes.NewReader(doc))
		d.UseNumber()
		if err := d.Decode(&v); err != nil {
			t.Fatal(err)
		}
		text, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	return normal(a) == normal(b)
}
