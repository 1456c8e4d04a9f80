package install

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"causeway/internal/dev/testenv"
	"causeway/k8s/relay"
)

// checkRelay queries agents as a user without pods/exec, using only the
// installed RBAC rules.
func checkRelay(t *testing.T, c *testClient, cp *controlPlane, namespace string) {
	token, err := c.CoreV1().ServiceAccounts(namespace).CreateToken(t.Context(), AgentName,
		&authenticationv1.TokenRequest{}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	agent := rest.CopyConfig(cp.admin)
	person := rest.CopyConfig(cp.admin)
	agent.BearerToken = token.Status.Token
	person.BearerToken = cp.userToken

	if _, err := relay.Dial(t.Context(), person, relay.Queries, ""); err == nil ||
		!strings.Contains(err.Error(), "forbidden") {
		t.Errorf("without any right: %v", err)
	}
	_, err = c.RbacV1().ClusterRoleBindings().Create(t.Context(), &rbacv1.ClusterRoleBinding{
		Name: "colleague", Subjects: []rbacv1.Subject{{Kind: "User", Name: "user"}},
		RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: ReaderName},
	}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}

	stop := map[string]func(){}
	nodes := []string{"node1", "node2"}
	for _, node := range nodes {
		calls, err := relay.NewServer(agent, node, func() []string { return nodes }, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- calls.Run(ctx) }()
		srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			fmt.Fprintf(w, "%s %s %s", node, r.URL.Path, body)
		})}
		go srv.Serve(calls.Listener(relay.Queries))
		go srv.Serve(calls.Listener(relay.Commands))
		stop[node] = sync.OnceFunc(func() { cancel(); <-ended })
		t.Cleanup(stop[node])
	}

	ask := func(node string) *http.Client {
		return &http.Client{Timeout: time.Minute, Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return relay.Dial(ctx, person, relay.Queries, node)
			},
		}}
	}
	send := func(client *http.Client, path, body string) (string, error) {
		answer, err := client.Post("http://agent"+path, "", strings.NewReader(body))
		if err != nil {
			return "", err
		}
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		return string(text), err
	}
	const secret = "nobody else reads this"
	objects := func() []byte {
		text, err := c.api.Core.Get().AbsPath("/apis/causeway.io/v1/agentqueries").
			SetHeader("Accept", "application/json").DoRaw(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	for _, node := range nodes {
		client := ask(node)
		for _, body := range []string{secret, strings.Repeat("0123456789abcdef", 1<<17)} { // spans several parts
			if got, err := send(client, "/a", body); err != nil || got != node+" /a "+body {
				t.Fatalf("%s: %.100q, %v", node, got, err)
			}
		}
		if text := objects(); !bytes.Contains(text, []byte(`"node":"`+node+`"`)) ||
			bytes.Contains(text, []byte(secret)) {
			t.Errorf("the connection's object: %.2000s", text)
		}
		client.CloseIdleConnections()
	}
	operator := &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return relay.Dial(ctx, cp.admin, relay.Commands, "node1")
		},
	}}
	if got, err := send(operator, "/change", "x"); err != nil || got != "node1 /change x" {
		t.Errorf("a command: %q, %v", got, err)
	}
	operator.CloseIdleConnections()
	any := ask("")
	if got, err := send(any, "/b", ""); err != nil || !strings.HasSuffix(got, " /b ") {
		t.Errorf("any agent: %q, %v", got, err)
	}
	any.CloseIdleConnections()

	// The second agent responds if the first is down, even before that is detected.
	stop["node1"]()
	for range 4 {
		client := ask("")
		if got, err := send(client, "/c", ""); err != nil || got != "node2 /c " {
			t.Errorf("with node1 gone: %q, %v", got, err)
		}
		client.CloseIdleConnections()
	}
	testenv.Within(t, 2*time.Minute, "nothing is left of the connections", func() bool {
		return !bytes.Contains(objects(), []byte(`"uid"`))
	})
}
