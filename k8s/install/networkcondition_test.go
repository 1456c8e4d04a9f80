package install

import (
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/dev/testenv"
)

// testNetworkCondition checks what the agent of the Node "own" may write to a status.
func testNetworkCondition(t *testing.T, admin, agent *testClient) {
	const (
		initial = `{"status":{"capacity":{"cpu":"2"},"conditions":[{"type":"Other","status":"True"},{"type":"NetworkUnavailable","status":"True"}]}}`
		cleared = `{"status":{"conditions":[{"type":"NetworkUnavailable","status":"False"}]}}`
	)
	patch := func(as *testClient, node, body string) error {
		_, err := as.CoreV1().Nodes().Patch(t.Context(), node, types.StrategicMergePatchType, []byte(body),
			metav1.PatchOptions{}, "status")
		return err
	}
	if err := patch(admin, "own", initial); err != nil {
		t.Fatal(err)
	}
	testenv.Within(t, 2*time.Minute, "the policy is enforced", func() bool {
		err := patch(agent, "other", cleared)
		return err != nil && strings.Contains(err.Error(), "only its own Node")
	})

	if err := patch(agent, "own", cleared); err != nil {
		t.Error(err)
	}
	for _, body := range []string{
		initial,
		`{"status":{"conditions":[{"type":"Other","status":"False"}]}}`,
		`{"status":{"conditions":null}}`,
		`{"status":{"capacity":{"cpu":"4"}}}`,
		`{"status":{"addresses":[{"type":"InternalIP","address":"192.0.2.1"}]}}`,
		`{"metadata":{"labels":{"a":"c"}}}`,
	} {
		if err := patch(agent, "own", body); err == nil || !strings.Contains(err.Error(), "may only clear") {
			t.Errorf("%s: %v", body, err)
		}
	}
}
