package etcd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/internal/wait"
	"causeway/kvstore"
)

// requestError maps a failed request to the Store's errors, and adds the action, key
// and endpoint.
func (e *etcd) requestError(action, key string, err error) error {
	where := fmt.Sprintf("kvstore: %s %q at %s", action, key, e.endpointList())
	switch {
	case errors.Is(err, kvstore.ErrConflict), errors.Is(err, kvstore.ErrNotFound):
		return fmt.Errorf("%s: %w", where, err)
	case e.ctx.Err() != nil:
		return fmt.Errorf("%s: %w", where, kvstore.ErrClosed)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%s: %w", where, err)
	case denied(err):
		return fmt.Errorf("%s: %w: %w", where, kvstore.ErrDenied, err)
	case !unavailable(err):
		return fmt.Errorf("%s: %w", where, err)
	}
	if why := e.tracker.lastError(); why != "" {
		return fmt.Errorf("%s: %w: %w (%s)", where, kvstore.ErrUnavailable, err, why)
	}
	return fmt.Errorf("%s: %w: %w", where, kvstore.ErrUnavailable, err)
}

// unavailable reports whether err means that etcd was unreachable, timed out, or
// could not serve.
func unavailable(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	switch errorCode(err) {
	case codes.Unavailable, codes.DeadlineExceeded:
		return true
	}
	return false
}

func timedOut(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errorCode(err) == codes.DeadlineExceeded
}

// errorCode returns the gRPC code of err, which may be a gRPC status or one of
// etcd's own errors.
func errorCode(err error) codes.Code {
	var coded interface{ Code() codes.Code }
	if errors.As(err, &coded) {
		return coded.Code()
	}
	return status.Code(err)
}

// denied reports whether err means an unknown user or a missing permission.
func denied(err error) bool {
	if err == nil {
		return false
	}
	switch errorCode(err) {
	case codes.PermissionDenied, codes.Unauthenticated:
		return true
	}
	if errors.Is(err, kvstore.ErrDenied) {
		return true
	}
	for _, is := range []error{rpctypes.ErrUserEmpty, rpctypes.ErrUserNotFound, rpctypes.ErrAuthFailed} {
		if errors.Is(rpctypes.Error(err), is) {
			return true
		}
	}
	// A canceled watch has only a text as its reason.
	return strings.Contains(err.Error(), rpctypes.ErrPermissionDenied.Error())
}

// retryOnAuthChange retries a request that etcd rejected because users or roles
// changed while it was in flight. Such a request has had no effect.
func retryOnAuthChange[T any](ctx context.Context, request func() (T, error)) (T, error) {
	for {
		resp, err := request()
		if !errors.Is(rpctypes.Error(err), rpctypes.ErrAuthOldRevision) || !wait.Sleep(ctx, time.Millisecond) {
			return resp, err
		}
	}
}
