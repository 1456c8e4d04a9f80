package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/records"
	"causeway/internal/version"
)

// Reject returns the error for a rejected request, with a code and reason for
// programs and a message for users. It passes on the Refusal code of an error
// among args.
func Reject(code codes.Code, reason Refusal_Reason, format string, args ...any) error {
	refusal := &Refusal{Reason: reason}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			refusal.Code = cmp.Or(refusal.Code, RefusalCode(cause))
		}
	}

	s := status.New(code, fmt.Sprintf(format, args...))
	detailed, err := s.WithDetails(refusal)
	if err == nil {
		s = detailed
	}
	return s.Err()
}

// AsRefusal adds the detail that all of this API's rejections have to a gRPC
// status from nodelink.
func AsRefusal(err error) error {
	if err == nil {
		return nil
	}
	s := status.Convert(err)
	return Reject(s.Code(), Refusal_UNKNOWN, "%s", s.Message())
}

// ReasonOf returns the Refusal reason in a gRPC error.
func ReasonOf(err error) Refusal_Reason {
	for _, detail := range status.Convert(err).Details() {
		if r, ok := detail.(*Refusal); ok {
			return r.Reason
		}
	}
	return Refusal_UNKNOWN
}

// remoteError is an error returned by a peer's agent, or a failure to reach it.
type remoteError struct {
	cluster string
	reason  Refusal_Reason
	refusal Refusal_Code
	code    codes.Code
	message string
}

func (e *remoteError) Error() string {
	switch e.code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return fmt.Sprintf("cluster %s is not responding: %s", e.cluster, e.message)
	case codes.Unimplemented:
		return fmt.Sprintf("cluster %s runs a Causeway version that does not support this request: %s",
			e.cluster, e.message)
	}
	return fmt.Sprintf("cluster %s: %s", e.cluster, e.message)
}

func (e *remoteError) Is(target error) bool {
	return (target == records.ErrLeft && e.reason == Refusal_LEFT) ||
		(target == version.ErrUnsupported && e.refusal == Refusal_TOO_OLD) ||
		(target == context.DeadlineExceeded && e.code == codes.DeadlineExceeded)
}

// FromPeer wraps an error from a peer's agent. The message is shown to users,
// so it is sanitized for terminals.
func FromPeer(cluster string, err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*remoteError](err); ok {
		return err
	}
	s := status.Convert(err)
	return &remoteError{
		cluster: cluster, reason: ReasonOf(err), refusal: RefusalCode(err),
		code: s.Code(), message: nodelink.Sanitize(s.Message()),
	}
}

func ReasonIn(err error) Refusal_Reason {
	if e, ok := errors.AsType[*remoteError](err); ok {
		return e.reason
	}
	return Refusal_UNKNOWN
}

// CodeOf returns the gRPC code of a peer's error, or OK if err did not come
// from a peer.
func CodeOf(err error) codes.Code {
	if e, ok := errors.AsType[*remoteError](err); ok {
		return e.code
	}
	return codes.OK
}
