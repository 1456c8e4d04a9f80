package sections

import (
	"regexp"
	"strings"
	"testing"
)

// Causeway logs no secrets, but any that reach the log are redacted from bundles.
func TestLogsOfBundlesHoldNoSecrets(t *testing.T) {
	log := "token=cm1.AbC_-9 key=c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0MTI= -----BEGIN PRIVATE KEY-----\nMIG\n-----END PRIVATE KEY----- node=east/node1"
	got := string(secrets().ReplaceAll([]byte(log), []byte("[removed]")))
	if regexp.MustCompile(`AbC|c2Vj|MIG`).MatchString(got) || !strings.Contains(got, "node=east/node1") {
		t.Errorf("what is left of the log: %s", got)
	}
}
