package uiaccess

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"causeway/observe/api"
	"causeway/observe/flow"
)

var errNoExec = errors.New("no exec")

// apiServer imitates tickets and the service proxy. The bearer token is the user.
// TestKubernetesSharedUI has the real one.
func apiServer(t *testing.T, age time.Duration) (url string, tickets *sync.Map) {
	mux := http.NewServeMux()
	tickets = new(sync.Map)
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	kube, err := Connect(&rest.Config{Host: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	userOf := func(r *http.Request) string { return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ") }
	mux.HandleFunc("POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"status": {"allowed": %t}}`, userOf(r) != "stranger")
	})
	mux.HandleFunc("POST "+ticketsPath, func(w http.ResponseWriter, r *http.Request) {
		var object ticketObject
		err := json.NewDecoder(r.Body).Decode(&object)
		object.Spec.Username, object.Metadata.CreationTimestamp = userOf(r), metav1.NewTime(time.Now().Add(-age))
		tickets.Store(object.Metadata.Name, object)
		api.Answer(w, object, err)
	})
	mux.HandleFunc("GET "+ticketsPath+"/{name}", func(w http.ResponseWriter, r *http.Request) {
		if object, ok := tickets.Load(r.PathValue("name")); ok {
			api.Answer(w, object, nil)
		} else {
			http.NotFound(w, r)
		}
	})
	mux.HandleFunc("/api/v1/namespaces/ns/services/https:ui:flows/proxy"+api.PathObserveNodes, func(w http.ResponseWriter, r *http.Request) {
		u, err := kube.userOfTicket(r.Context(), r.Header.Get(ticketHeader))
		api.Answer(w, []flow.NodeState{{Node: u.Username + " " + r.FormValue("scope")}}, err)
	})
	return server.URL, tickets
}

func clientOf(url, user, service string) *api.Client {
	client := api.NewDialingClient("east", func(context.Context) (net.Conn, error) { return nil, errNoExec })
	cfg := &rest.Config{Host: url, BearerToken: user}
	client.WrapTransport(Fallback{REST: cfg, Namespace: "ns", Service: service, After: errNoExec}.Wrap())
	return client
}

func TestFallbackProvesTheUser(t *testing.T) {
	url, tickets := apiServer(t, 0)
	flows := clientOf(url, "alice", "https:ui:flows").Observer()
	for range 2 {
		if nodes, err := flows.Nodes(t.Context(), flow.Mesh); err != nil || nodes[0].Node != "alice mesh" {
			t.Fatalf("got %v, %v", nodes, err)
		}
	}
	kube, _ := Connect(&rest.Config{Host: url})
	count := 0
	for name := range tickets.Range {
		// Whoever can list the objects must not be able to use them.
		for _, guess := range []string{name.(string), strings.TrimPrefix(name.(string), "causeway-observe-")} {
			if _, err := kube.userOfTicket(t.Context(), guess); !errors.Is(err, errRejected) {
				t.Errorf("the object's name as a ticket: %v", err)
			}
		}
		count++
	}
	if count != 1 {
		t.Errorf("%d tickets for one client", count)
	}
}

func TestFallbackErrors(t *testing.T) {
	url, _ := apiServer(t, 0)
	late, _ := apiServer(t, ticketLifetime+time.Minute)
	for want, client := range map[string]*api.Client{
		errNoExec.Error():            clientOf(url, "stranger", "https:ui:flows"),
		"cannot reach the shared UI": clientOf(url, "alice", "missing"),
		errRejected.Error():          clientOf(late, "alice", "https:ui:flows"),
	} {
		if _, err := client.Observer().Nodes(t.Context(), flow.Mesh); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
