package watch

import (
	"context"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb"
)

// guardOf returns a MirrorConfig.Controller.
func guardOf(t *testing.T, s *Source) func(context.Context, []byte) ([]byte, error) {
	guard, err := NewMirrorGuard(s.REST())
	if err != nil {
		t.Fatal(err)
	}
	return func(ctx context.Context, request []byte) ([]byte, error) { return guard.Handle(ctx, request), nil }
}

// wantGuarded checks that the controller leaves users' objects alone.
func wantGuarded(t *testing.T, h *harness) {
	ctx := t.Context()
	w := mirrorWriter{controller: guardOf(t, h.Source)}
	name := lb.Name{Namespace: h.namespace("guarded"), Name: "private"}
	service, err := h.api.Client.CoreV1().Services(name.Namespace).
		Create(ctx, plainService(name.Name), metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := h.api.Client.DiscoveryV1().EndpointSlices(name.Namespace).Create(ctx, &discoveryv1.EndpointSlice{
		Name: name.Name, AddressType: discoveryv1.AddressTypeIPv4,
	}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	apply := func(resource string, o object) error {
		return w.apply(ctx, resource, lb.Name{Namespace: name.Namespace, Name: o.GetName()}, o, o)
	}
	slice := func(of lb.Name) *discoveryv1.EndpointSlice {
		b := inWest(of, "10.2.0.5", "a")
		return mirrorSlices(mirrorOwner{name: of, uid: service.UID}, []mirrorEndpoint{{Backend: b}})[mirrorName(of, b)]
	}
	renamed := slice(lb.DerivedName(name))
	external := derivedService(name, exportState{}, "uid", "")
	renamed.Name = name.Name
	external.Spec.ExternalIPs = []string{"192.0.2.1"}
	for what, err := range map[string]error{
		"a change of a Service":      apply("services", service),
		"its deletion":               w.remove(ctx, "services", name),
		"a slice of a local Service": apply("endpointslices", slice(name)),
		"a change of a user's slice": apply("endpointslices", renamed),
		"that slice's deletion":      w.remove(ctx, "endpointslices", name),
		"an external IP":             apply("services", external),
	} {
		if !apierrors.IsForbidden(err) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if err := w.remove(ctx, "configmaps", name); !apierrors.IsBadRequest(err) {
		t.Errorf("another resource: %v", err)
	}
}

func TestAgentsKeepWriteAccessUntilReplaced(t *testing.T) {
	since := time.Now()
	for _, tt := range []struct {
		what, agents string // IMAGE/REVISION, of which 1 predates the change
		after        time.Duration
		want         bool
	}{
		{"an upgrade is under way", "old/1 new/2", time.Hour, false},
		{"it is done", "new/2 new/2", time.Minute, true},
		{"a rollback is about to start", "new/1 new/1", time.Minute, false},
		{"it has replaced the agents first", "old/2 old/2", time.Hour, false},
		{"it never started", "new/1 new/1", time.Hour, true},
		{"only the configuration changes", "new/1 new/2", time.Hour, false},
		{"the only agent is being replaced", "", time.Minute, false},
	} {
		pods := []corev1.Pod{{Spec: corev1.PodSpec{Containers: []corev1.Container{{Image: "new"}}}}}
		for agent := range strings.FieldsSeq(tt.agents) {
			image, revision, _ := strings.Cut(agent, "/")
			p := corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Image: image}}},
				Labels: map[string]string{"controller-revision-hash": revision}}
			if revision != "1" {
				p.CreationTimestamp.Time = since
			}
			pods = append(pods, p)
		}
		if got := rolledOut(pods, since, since.Add(tt.after)); got != tt.want {
			t.Errorf("%s: revoked %t", tt.what, got)
		}
	}
}
