package peering

import (
	"cmp"
	"errors"
	"strings"
	"syscall"

	"google.golang.org/grpc/status"

	"causeway/internal/endpointcheck"
)

// codedError is an error that callers act on, in this cluster or another.
type codedError struct {
	code Refusal_Code
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }
func (e *codedError) Unwrap() error { return e.err }

// withCode attaches a code to err. [reject] sends it to the caller.
func withCode(code Refusal_Code, err error) error {
	if code == Refusal_NO_CODE {
		return err
	}
	return &codedError{code, err}
}

// refusalCode returns the code of a local error, a peer's error or a gRPC status.
func refusalCode(err error) Refusal_Code {
	if e, ok := errors.AsType[*codedError](err); ok {
		return e.code
	}
	if e, ok := errors.AsType[*remoteError](err); ok {
		return e.refusal
	}
	for _, detail := range status.Convert(err).Details() {
		if r, ok := detail.(*Refusal); ok {
			return r.Code
		}
	}
	return Refusal_NO_CODE
}

// Values of Check.Code.
const (
	checkNoResponse = "no-response"
	checkRefused    = "refused"
)

// CheckCode returns the Code of a [Check] that failed with err: "no-response",
// "refused" or "".
func CheckCode(err error) string {
	switch {
	case errors.Is(err, endpointcheck.ErrNoResponse):
		return checkNoResponse
	case errors.Is(err, syscall.ECONNREFUSED):
		return checkRefused
	}
	return ""
}

// TimedOut reports whether the check's target did not respond.
func (c Check) TimedOut() bool { return cmp.Or(c.Code, codeOfDetail(c.Detail)) == checkNoResponse }

// Refused reports whether the check's target refused the connection.
func (c Check) Refused() bool { return cmp.Or(c.Code, codeOfDetail(c.Detail)) == checkRefused }

// codeOfDetail classifies a check without a code: a peer's, or one whose error gRPC or
// etcd's client has flattened to text.
func codeOfDetail(detail string) string {
	switch {
	case strings.HasPrefix(detail, endpointcheck.ErrNoResponse.Error()):
		return checkNoResponse
	case strings.Contains(detail, "refused"):
		return checkRefused
	}
	return ""
}
