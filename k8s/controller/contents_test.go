package controller

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/controller/pool"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

func TestContentsAreReadByName(t *testing.T) {
	const hash = ":{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
	secretID := routing.ID{Kind: routing.KindSecret, Namespace: "shop", Name: "users"}
	stored := map[routing.ID]objects.Object{}
	var failure error
	setUser := func(user string) {
		stored[secretID] = &corev1.Secret{Namespace: "shop", Name: "users", Data: map[string][]byte{"auth": []byte(user + hash)}}
	}

	routes := newGateways(gateway.Config{}, pool.Pool{}, "")
	named := &contents{
		get:        func(_ context.Context, id routing.ID) (objects.Object, error) { return stored[id], failure },
		translator: routes.translator, log: slog.New(slog.DiscardHandler), known: map[routing.ID]objects.Object{},
	}
	routes.beforeFlush = func() { named.fetch(t.Context()) }

	// users is what agents would accept after all rows so far.
	var users []string
	step := func(what string, changed map[routing.ID]objects.Object, want ...string) {
		t.Helper()
		named.refresh(t.Context())
		rows, _ := routes.update(changed)
		for _, row := range rows {
			if row.Users != nil {
				users = slices.Collect(maps.Keys(row.Users.Hashes))
			} else if row.Gone != nil && row.Gone.Table == routing.Passwords {
				users = nil
			}
		}
		if !slices.Equal(users, want) {
			t.Errorf("%s: the users are %q, want %q", what, users, want)
		}
	}

	service := &corev1.Service{Namespace: "shop", Name: "pay", Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}}}}
	policy := &routepolicy.RoutePolicy{Namespace: "shop", Name: "login",
		Spec: []byte(`{"targetRefs": [{"kind": "Service", "name": "pay"}], "basicAuth": {"secretRef": {"name": "users"}}}`)}

	setUser("alice")
	step("the first rows", map[routing.ID]objects.Object{objects.IDOf(service): service, objects.IDOf(policy): policy}, "alice")

	setUser("bob")
	step("a changed Secret", nil, "bob")

	delete(stored, secretID)
	failure = errors.New("the API server is down")
	step("an error", nil, "bob")

	failure = nil
	step("a deleted Secret", nil)

	setUser("carol")
	step("a new Secret", nil, "carol")

	step("a deleted policy", map[routing.ID]objects.Object{objects.IDOf(policy): nil})
	step("the next refresh", nil)
	if len(named.known) > 0 {
		t.Errorf("these are still read: %v", named.known)
	}
}
