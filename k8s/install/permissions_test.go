package install

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"causeway/k8s"
	"causeway/k8s/install/rbac"
)

// rightsUsed runs a function as the agents' ServiceAccount, and returns the
// permissions that it used, such as "get pods", and those that were denied.
func rightsUsed(
	t *testing.T, c *testClient, admin *rest.Config, namespace string,
	run func(ctx context.Context, agent *rest.Config) error,
) (used, denied []string) {
	t.Helper()
	token, err := c.CoreV1().ServiceAccounts(namespace).CreateToken(t.Context(), AgentName,
		&authenticationv1.TokenRequest{}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	agent := rest.CopyConfig(admin)
	agent.BearerToken = token.Status.Token
	agent.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return roundTripper(func(r *http.Request) (*http.Response, error) {
			resp, err := next.RoundTrip(r)
			if right := rightOf(r); right != "" && err == nil {
				mu.Lock()
				defer mu.Unlock()
				if resp.StatusCode == http.StatusForbidden {
					denied = append(denied, right)
				} else if !slices.Contains(used, right) {
					used = append(used, right)
				}
			}
			return resp, err
		})
	})
	if err := run(t.Context(), agent); err != nil {
		t.Error(err)
	}
	mu.Lock()
	defer mu.Unlock()
	return used, denied
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// rightOf returns the permission that a request needs, or "" for a non-resource
// request.
func rightOf(r *http.Request) string {
	parts := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	skip := map[string]int{"api": 2, "apis": 3}[parts[0]]
	if skip == 0 || len(parts) <= skip {
		return ""
	}
	parts = parts[skip:]
	if parts[0] == "namespaces" && len(parts) > 2 {
		parts = parts[2:]
	}
	verb := map[string]string{
		http.MethodPost: "create", http.MethodPut: "update", http.MethodPatch: "patch", http.MethodDelete: "delete",
	}[r.Method]
	switch {
	case verb != "":
	case r.URL.Query().Get("watch") == "true" || r.URL.Query().Get("watch") == "1":
		verb = "watch"
	case len(parts) > 1:
		verb = "get"
	default:
		verb = "list"
	}
	return verb + " " + parts[0]
}

// unusedRights returns the permissions in AgentRules that are not in used.
func unusedRights(used []string) (unused []string) {
	for _, rule := range rbac.Agent() {
		for _, resource := range rule.Resources {
			for _, verb := range rule.Verbs {
				if right := verb + " " + resource; !slices.Contains(used, right) {
					unused = append(unused, right)
				}
			}
		}
	}
	return unused
}

// checkRights runs an agent's startup requests, and some that must be denied.
func checkRights(t *testing.T, c *testClient, admin *rest.Config, namespace string) {
	used, denied := rightsUsed(t, c, admin, namespace, func(ctx context.Context, agent *rest.Config) error {
		resolver, err := k8s.PodResolver(agent, StoreName, namespace)
		if err != nil {
			return err
		}
		// Without a scheduler, pods have no address.
		_, _ = resolver.LookupHost(ctx, StoreName+"-0."+StoreName+"."+namespace+".svc")
		_, err = k8s.NodeInfo(ctx, agent, "node1")
		if err != nil && strings.Contains(err.Error(), "no InternalIP") {
			err = nil // the Node was read, but has no kubelet
		}
		return err
	})
	slices.Sort(used)
	if len(denied) != 0 || !slices.Equal(used, []string{"get nodes", "get pods"}) {
		t.Errorf("used %v, denied %v", used, denied)
	}
	if unused := unusedRights(used); slices.Contains(unused, "get nodes") ||
		!slices.Contains(unused, "watch services") {
		t.Errorf("unused %v", unused)
	}
	_, denied = rightsUsed(t, c, admin, namespace, func(ctx context.Context, agent *rest.Config) error {
		other, err := openTest(agent)
		if err != nil {
			return err
		}
		_, _ = other.CoreV1().Secrets(namespace).Get(ctx, AuthorityName, metav1.GetOptions{})
		_, _ = other.CoreV1().ConfigMaps(namespace).List(ctx, metav1.ListOptions{})
		_ = other.CoreV1().Pods(namespace).Delete(ctx, StoreName+"-0", metav1.DeleteOptions{})
		return nil
	})
	if !slices.Equal(denied, []string{"get secrets", "list configmaps", "delete pods"}) {
		t.Errorf("agents are denied only %v", denied)
	}
}
