package envoyconfig

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// HasSecret reports whether the JSON of an object may hold a key, a password or its hash.
// Fields that the translator rejects count too, because such an object is stored anyway.
// So does an object that cannot be decoded.
func HasSecret(object []byte) bool {
	var decoded struct{ Metadata, Spec any }
	if err := json.Unmarshal(object, &decoded); err != nil {
		return true
	}

	// The keys of labels and annotations are not Envoy's fields, but a value may be a copy
	// of the manifest.
	return hasSecretField("", decoded.Spec) || hasSecretText(decoded.Spec) || hasSecretText(decoded.Metadata)
}

// All of these names are in the form of [fold].
var (
	// secretName matches the fields of Envoy's API that hold a secret, and their misspellings.
	secretName = regexp.MustCompile(`private|passw|passphrase|secret|credential|pkcs12|^jsonkey$|token$|^users$`)
	// referenceName matches those among them that only name a secret.
	referenceName = regexp.MustCompile(`secretconfigs?$|secretnames$`)

	// userKeyed are the maps whose keys are names that the user has chosen.
	userKeyed = []string{"providers", "requirementmap", "policies", "typedperfilterconfig"}
	// publicSources are the fields whose inline DataSource is no secret by itself. Any other is.
	publicSources = []string{
		"body", "textformatsource", "trustedca", "crl", "certificatechain", "localjwks",
		"defaultsourcecode", "sourcecode",
	}
)

var separators = strings.NewReplacer("_", "", "-", "")

// fold makes snake_case, camelCase and their misspellings equal.
func fold(name string) string { return strings.ToLower(separators.Replace(name)) }

// hasSecretField judges a value by the names of its fields. name is the folded name of its own.
func hasSecretField(name string, value any) bool {
	switch value := value.(type) {
	case []any:
		return slices.ContainsFunc(value, func(item any) bool { return hasSecretField(name, item) })

	case map[string]any:
		for key, member := range value {
			field := fold(key)
			if slices.Contains(userKeyed, name) {
				field = ""
			}
			if isSecretField(name, field, member) || hasSecretField(field, member) {
				return true
			}
		}
	}
	return false
}

func isSecretField(parent, name string, value any) bool {
	switch value.(type) {
	case nil, bool: // such as allow_credentials
		return false
	}

	if name == "inlinestring" || name == "inlinebytes" {
		return !slices.Contains(publicSources, parent)
	}
	return secretName.MatchString(name) && !referenceName.MatchString(name)
}

// secretText matches what is a secret in any string.
var secretText = regexp.MustCompile(`(?i)` + strings.Join([]string{
	`PRIVATE KEY( BLOCK)?-----`,                // PEM
	`(^|[\s{,"'])private[_-]?key["']?\s*[:=]`,  // a field in YAML, JSON or source code
	`basic_auth\.v3\.|\.v3\.Secret\b`,          // the types that exist to hold secrets
	`(?s:"kty".*"[dk]"\s*:|"[dk]"\s*:.*"kty")`, // a private or symmetric JWK
}, "|"))

// hasSecretText judges the strings in a value, and the JSON or base64 that they hold. Each
// decoding shortens the text, so the recursion ends.
func hasSecretText(value any) bool {
	switch value := value.(type) {
	case []any:
		return slices.ContainsFunc(value, hasSecretText)

	case map[string]any:
		isSecretJWK := value["kty"] != nil && (value["d"] != nil || value["k"] != nil)
		return isSecretJWK || slices.ContainsFunc(slices.Collect(maps.Values(value)), hasSecretText)

	case string:
		return secretText.MatchString(value) || hasSecretText(decodeText(value))
	}
	return false
}

// toRawBase64 accepts both alphabets, with or without padding, as Envoy does.
var toRawBase64 = strings.NewReplacer("-", "+", "_", "/", "=", "")

// decodeText returns what a string holds as JSON or base64, or nil.
func decodeText(text string) (decoded any) {
	if strings.HasPrefix(strings.TrimSpace(text), "{") {
		_ = json.NewDecoder(strings.NewReader(text)).Decode(&decoded) // It stays nil after an error.
		return decoded
	}

	raw, err := base64.RawStdEncoding.DecodeString(toRawBase64.Replace(text))
	if err != nil || len(raw) == 0 {
		return nil
	}
	return string(raw)
}
