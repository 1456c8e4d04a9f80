package watch

import (
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/problem"
	"causeway/lb"
)

const (
	// reasonImportFailed is for Events and for a ServiceImport's Ready condition.
	reasonImportFailed = "ImportFailed"
	// failureGrace hides races with deletions, and a change of controller replica.
	failureGrace = 3 * time.Second
	// failureRefresh limits status writes and Events if each error has another text.
	failureRefresh = 30 * time.Second
)

// writeFailures holds the services whose objects cannot be written, by the name of
// the global or derived Service. Source.mu guards it.
type writeFailures map[lb.Name]writeFailure

type writeFailure struct {
	// due is when the next error is reported.
	due time.Time
	// err and message are empty until the failure has lasted for failureGrace.
	err     error
	message string
}

// note records the outcome of a reconciliation, with an Event for a lasting failure.
// imported names the ServiceImport, if any. It reports whether the problem has changed.
func (all writeFailures) note(s *Source, key lb.Name, imported string, err error) (changed bool) {
	before, failing := all[key]
	switch {
	case err == nil || apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
		delete(all, key)
		return before.err != nil
	case !failing:
		all[key] = writeFailure{due: time.Now().Add(failureGrace)}
		return false
	case time.Now().Before(before.due):
		return false
	}
	message := fmt.Sprintf("the EndpointSlices of Service %s are not up to date: %v", key, err)
	of := serviceReference(key, s.services.known[key])
	if imported != "" {
		message = fmt.Sprintf("ServiceImport %s/%s is not up to date: %v", key.Namespace, imported, err)
		of = corev1.ObjectReference{
			APIVersion: v1beta1.GroupVersion.String(), Kind: v1beta1.ServiceImportKindName,
			Namespace: key.Namespace, Name: imported,
		}
		if m := s.activeMulticluster; m != nil && m.imports[key] != nil {
			of.UID = m.imports[key].UID
		}
	}
	all[key] = writeFailure{time.Now().Add(failureRefresh), err, message}
	s.events.record(of, EventWarning, reasonImportFailed, message, time.Now())
	return message != before.message
}

// reportFailures passes the lasting failures to cfg.Report. s.mu must be held.
func reportFailures(s *Source, cfg MirrorConfig) {
	if cfg.Report == nil {
		return
	}
	var imports writeFailures
	var problems problem.List
	if m := s.activeMulticluster; m != nil {
		imports = m.failures
		if m.overdue {
			problems = append(problems, problem.New(problem.Import, importsLeftToCilium))
		}
	}
	for key, f := range imports {
		if f.err != nil {
			problems = append(problems, problem.New(problem.Import, "%s", f.message).About(problem.Service, key))
		}
	}
	for key, f := range s.activeMirror.sliceFailures() {
		if f.err != nil && imports[key].err == nil {
			problems = append(problems, problem.New(problem.Import, "%s", f.message).About(problem.Service, key))
		}
	}
	cfg.Report(problems.Sorted())
}
