package objects

import (
	"slices"
	"testing"
)

// These kinds restrict access to Services, so a default installation must not ignore them.
func TestAccessControlsAreWatchedWithoutTheGateway(t *testing.T) {
	watched := cachedKinds(false)
	for _, name := range []string{"RoutePolicy", "CiliumEnvoyConfig", "CiliumClusterwideEnvoyConfig"} {
		if !slices.ContainsFunc(watched, func(k kind) bool { return k.Name == name }) {
			t.Errorf("the controller does not watch %s", name)
		}
	}
}
