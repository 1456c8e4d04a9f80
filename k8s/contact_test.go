package k8s

import (
	"errors"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// An API server that is starting forbids everything, until it has read the roles.
func TestKindThatIsNotInstalledIsNoProblem(t *testing.T) {
	s, kind := new(Source), schema.GroupResource{Resource: "clusternetworkpolicies"}
	if s.api.noteKind(kind.Resource, apierrors.NewForbidden(kind, "", errors.New("no role"))); s.Status().LastError == "" {
		t.Error("a refusal is not told")
	}
	if s.api.noteKind(kind.Resource, apierrors.NewNotFound(kind, "")); s.Status().LastError != "" {
		t.Errorf("it is told still: %s", s.Status().LastError)
	}
}
