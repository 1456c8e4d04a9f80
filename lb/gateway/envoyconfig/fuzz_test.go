package envoyconfig

import (
	"encoding/base64"
	"encoding/json"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzHasSecret checks that nothing in a spec hides a key beside it, and that base64 hides none
// in a string.
func FuzzHasSecret(f *testing.F) {
	const key = "-----BEGIN EC PRIVATE KEY-----"

	fuzzdoc.Run(f, []string{
		`{"providers":{"secret":{"local_jwks":{"inline_string":"{\"keys\":[{\"kty\":\"EC\",\"x\":\"AA\"}]}"}}}}`,
		`{"resources":[{"body":{"inlineBytes":"eyJhIjoiWWc9PSJ9"},"allow_credentials":true}]}`,
		`{"keys":[{"kty":"oct","k":"AA"}]}`, "private_key: a",
	}, func(t *testing.T, text []byte) {
		hasSecret := func(spec ...any) bool {
			object, _ := json.Marshal(map[string]any{"spec": spec}) // It has only JSON's types.
			return HasSecret(object)
		}

		var spec any
		_ = json.Unmarshal(text, &spec) // Other text matters only as a string.
		if !hasSecret(spec, key) {
			t.Error("it hides the key beside it")
		}

		// JSON would replace invalid UTF-8 only in the plain form.
		plain := string([]rune(string(text)))
		for _, encoding := range []*base64.Encoding{base64.StdEncoding, base64.RawURLEncoding} {
			if encoded := encoding.EncodeToString([]byte(plain)); hasSecret(plain) && !hasSecret(encoded) {
				t.Errorf("the secret is not found in %s", encoded)
			}
		}
	})
}
