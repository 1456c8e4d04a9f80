package api

import (
	"errors"
	"fmt"
	"net/http"
)

// ErrNotFound matches an [Error] with status 404.
var ErrNotFound = errors.New("not found")

// Is reports whether e matches target, for [errors.Is].
func (e *Error) Is(target error) bool {
	return target == ErrNotFound && e.Status == http.StatusNotFound
}

// statusError is an error with an HTTP status code.
type statusError struct {
	status int
	err    error
}

func (f *statusError) Error() string { return f.err.Error() }
func (f *statusError) Unwrap() error { return f.err }

// Invalid returns a 400 error: the request is invalid and nothing was changed.
func Invalid(format string, args ...any) error {
	return &statusError{http.StatusBadRequest, fmt.Errorf(format, args...)}
}

// Missing returns a 404 error: the requested object does not exist.
func Missing(format string, args ...any) error {
	return &statusError{http.StatusNotFound, fmt.Errorf(format, args...)}
}

// Forbidden returns a 403 error: the caller lacks permission.
func Forbidden(format string, args ...any) error {
	return &statusError{http.StatusForbidden, fmt.Errorf(format, args...)}
}

// Conflict returns a 409 error: the request conflicts with the current state.
func Conflict(format string, args ...any) error {
	return &statusError{http.StatusConflict, fmt.Errorf(format, args...)}
}

// Unavailable returns a 503 error: the request may succeed if retried later.
func Unavailable(format string, args ...any) error {
	return &statusError{http.StatusServiceUnavailable, fmt.Errorf(format, args...)}
}

// Unattached returns a 424 error: the agent cannot attach pods now, and a chained
// CNI plugin should continue without it.
func Unattached(format string, args ...any) error {
	return &statusError{http.StatusFailedDependency, fmt.Errorf(format, args...)}
}

// Unsupported returns a 501 error: the agent is not configured for the request.
func Unsupported(format string, args ...any) error {
	return &statusError{http.StatusNotImplemented, fmt.Errorf(format, args...)}
}

// StatusOf returns the HTTP status code for err.
func StatusOf(err error) int {
	var f *statusError
	var temporary interface{ Unavailable() bool } // such as an unreachable etcd
	switch {
	case errors.As(err, &f):
		return f.status
	case errors.As(err, &temporary) && temporary.Unavailable():
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}
