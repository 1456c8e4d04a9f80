package rpc

import (
	"errors"

	"google.golang.org/grpc/status"
)

// codedError is an error that callers act on, in this cluster or another.
type codedError struct {
	code Refusal_Code
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }
func (e *codedError) Unwrap() error { return e.err }

// WithCode attaches a code to err. [Reject] sends it to the caller.
func WithCode(code Refusal_Code, err error) error {
	if code == Refusal_NO_CODE {
		return err
	}
	return &codedError{code, err}
}

// RefusalCode returns the code of a local error, a peer's error or a gRPC status.
func RefusalCode(err error) Refusal_Code {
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
