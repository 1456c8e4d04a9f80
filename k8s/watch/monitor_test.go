package watch

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/klog/v2"
)

// An API server that is starting forbids everything until it has loaded the
// RBAC roles.
func TestKindThatIsNotInstalledIsNoProblem(t *testing.T) {
	s := new(Source)
	kind := schema.GroupResource{Resource: "clusternetworkpolicies"}
	s.api.noteKind(kind.Resource,
		apierrors.NewForbidden(kind, "", errors.New("no role")))
	if s.Status().LastError == "" {
		t.Error("a refusal is not told")
	}
	s.api.noteKind(kind.Resource, apierrors.NewNotFound(kind, ""))
	if s.Status().LastError != "" {
		t.Errorf("it is told still: %s", s.Status().LastError)
	}
}

// client-go logs an error every few seconds for a kind that is not installed.
func TestErrorsOfClientGoAreForDebugging(t *testing.T) {
	for level, want := range map[slog.Level]int{slog.LevelInfo: 0, slog.LevelDebug: 1} {
		var log strings.Builder
		s := new(Source)
		s.cfg.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: level}))
		klog.FromContext(s.withDebugLogging(t.Context())).Error(errors.New("not found"), "Failed to watch")
		if strings.Count(log.String(), "Failed to watch") != want {
			t.Errorf("at level %s the log has %q", level, &log)
		}
	}
}
