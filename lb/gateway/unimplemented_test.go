package gateway

import (
	"testing"

	"sigs.k8s.io/gateway-api/pkg/consts"
)

// A field that the Go types gain is no longer unknown, so it would be ignored silently.
func TestTheLibrarysFieldsAreConsidered(t *testing.T) {
	if c := versionCondition(consts.BundleVersion); c.Status != "True" {
		t.Errorf("implement each new field of Gateway API %s or add it to Unimplemented, and then extend supportedMinors",
			consts.BundleVersion)
	}
}
