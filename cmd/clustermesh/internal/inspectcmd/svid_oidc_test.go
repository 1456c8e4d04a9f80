package inspectcmd

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/observe/api"
)

func TestOIDCDocumentsForStaticHosting(t *testing.T) {
	dir := t.TempDir()
	good := api.WorkloadIdentity{JWTIssuer: "https://oidc.example/east", JWKS: `{"keys":[{"kid":"a"}]}`}
	if err := writeOIDCDocuments(io.Discard, dir, good); err != nil {
		t.Fatal(err)
	}
	for want, w := range map[string]api.WorkloadIdentity{
		"--jwt-issuer": {JWKS: "{}"}, "no current JWT keys": {JWTIssuer: good.JWTIssuer},
	} {
		if err := writeOIDCDocuments(io.Discard, dir, w); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	for file, want := range map[string]string{
		"keys": good.JWKS, ".well-known/openid-configuration": `"jwks_uri":"https://oidc.example/east/keys"`,
	} {
		if got, err := os.ReadFile(filepath.Join(dir, file)); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("%s: %s, %v", file, got, err)
		}
	}
}
