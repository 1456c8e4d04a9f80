package envoyconfig

import (
	"encoding/base64"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestHasSecret(t *testing.T) {
	const (
		pem       = `-----BEGIN EC PRIVATE KEY-----`
		publicJWK = `{"keys":[{"kty":"EC","kid":"private","x":"AA","y":"AA"}]}`
		secretJWK = `{"keys":[{"kty":"EC","x":"AA","y":"AA","d":"AA"}]}`
		basicAuth = "type.googleapis.com/envoy.extensions.filters.http.basic_auth.v3.BasicAuth"
	)
	encoded := func(text string) string { return base64.URLEncoding.EncodeToString([]byte(text)) }

	check := func(want bool, objects ...string) {
		t.Helper()
		for _, object := range objects {
			text, err := yaml.YAMLToJSON([]byte(object))
			if err != nil {
				t.Fatalf("%s: %v", object, err)
			}
			if got := HasSecret(text); got != want {
				t.Errorf("%s: got %v, want %v", object, got, want)
			}
		}
	}

	check(false,
		`metadata: {name: private, labels: {secret: "no"}, annotations: {password-policy: strict}}`,
		`spec: {routes: [{match: {prefix: /private}}, {match: {path: /basic_auth/private_key}}]}`,
		`spec: {header: {key: Cache-Control, value: "private, max-age=0"}}`,
		`spec: {body: {inline_string: '{"private": "yes", "token": "expired"}'}}`,
		`spec: {allow_private_network_access: false, allowCredentials: true, private_key: null}`,
		`spec: {token_bucket: {max_tokens: 1, tokens_per_fill: 1}}`,
		`spec: {tls_certificate_sds_secret_configs: [{name: shop/private}], validationContextSdsSecretConfig: {name: ca}}`,
		`spec: {trustedCa: {inlineString: "-----BEGIN CERTIFICATE-----"}}`,
		`spec: {providers: {private_token: {local_jwks: {inline_string: '`+publicJWK+`'}}}}`,
		`spec: {localJwks: {inlineBytes: `+encoded(publicJWK)+`}}`,
		`spec: {rules: {policies: {users: {permissions: [{any: true}]}}}}`,
	)

	check(true,
		`spec: {resources: [{"@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret}]}`,
		`spec: {"@type": `+basicAuth+`, user: "a:{SHA}x"}`,
		`spec: {type_url: `+basicAuth+`PerRoute, value: CgMaAXg=}`,
		`spec: {typedPerFilterConfig: {auth: {users: {inlineString: "a:{SHA}x"}}}}`,
		`spec: {tls_certificates: [{private_key: {inline_bytes: AAAA}}]}`,
		`spec: {a: [[{PRIVATE-KEY: x}]]}`,
		`spec: {privateKeyProvider: {provider_name: x}}`,
		`spec: {password: x}`,
		`spec: {pkcs12: {inlineBytes: AAAA}}`,
		`spec: {session_ticket_keys: {keys: [{inline_bytes: AAAA}]}}`,
		`spec: {credentials: [{key: x, client: a}]}`,
		`spec: {secretAccessKey: x}`,
		`spec: {access_token: x}`,
		`spec: {providers: {a: {client_secret: x}}}`,
		`spec: {trusted_ca: {inline_string: "`+pem+`"}}`,
		`spec: {trusted_ca: {inline_bytes: `+encoded(pem)+`}}`,
		`spec: {header: {key: X-Key, value: "`+pem+`"}}`,
		`spec: {local_jwks: {inline_string: '`+secretJWK+`'}}`,
		`spec: {local_jwks: {inline_string: '`+secretJWK[1:]+`'}}`,
		`spec: {local_jwks: {inline_bytes: `+encoded(secretJWK)+`}}`,
		`spec: {local_jwks: {inline_string: '{"keys":[{"\u006bty":"oct","\u006b":"AA"}]}'}}`,
		`metadata: {annotations: {original: '{"privateKey": {"inlineBytes": "AAAA"}}'}}`,
		`metadata: {annotations: {original: "tls:\n  private_key: AAAA"}}`,
	)

	for _, text := range []string{"", "{", `{"spec":{"\u0070rivate_key":"x"}}`} {
		if !HasSecret([]byte(text)) {
			t.Errorf("%q counts as free of secrets", text)
		}
	}
}
