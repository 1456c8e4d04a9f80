package nodecreds

import (
	"context"
	"encoding/json"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/identity/nodeapi"
	"causeway/internal/validate"
)

// The service on the node API. Its messages are JSON in a BytesValue.
const (
	serviceName = "causeway.credentials.v1.Nodes"
	issuePath   = "/" + serviceName + "/Issue"
	forgetPath  = "/" + serviceName + "/Forget"
	abandonPath = "/" + serviceName + "/Abandon"
)

// Register adds the service to a nodeapi.Server.
func (s *Service) Register(server grpc.ServiceRegistrar) {
	server.RegisterService(&grpc.ServiceDesc{ServiceName: serviceName, HandlerType: (*any)(nil), Methods: []grpc.MethodDesc{
		method(issuePath, func(ctx context.Context, r Request) (any, error) {
			response, err := s.issue(ctx, nodeapi.Node(ctx), nodeapi.Presented(ctx), r)
			if errors.Is(err, nodeapi.ErrDenied) {
				s.Log.Warn("denied a node's certificate", "node", nodeapi.Node(ctx), "reason", err)
			}
			return response, err
		}),
		method(forgetPath, func(ctx context.Context, node string) (any, error) {
			if err := validate.Name("node", node); err != nil {
				return nil, denied("%v", err)
			}
			if s.Nodes == nil && node == nodeapi.Node(ctx) {
				return nil, s.removeCaller(ctx, node)
			}
			return nil, s.forgetDeleted(ctx, node)
		}),
		method(abandonPath, func(ctx context.Context, _ any) (any, error) {
			if s.Nodes != nil {
				return nil, denied("a Kubernetes node has no join token")
			}
			return nil, s.abandon(ctx, nodeapi.Node(ctx))
		}),
	}}, s)
}

// explained is [ErrRemoved] or [ErrReplaced] with the rest of its sentence. A gRPC status
// has the kind as its code, and the rest as its message.
type explained struct {
	kind error
	rest string
}

func (e *explained) Error() string { return e.kind.Error() + e.rest }
func (e *explained) Unwrap() error { return e.kind }

// denial is any other rejection, in the server's words.
type denial string

func (d denial) Error() string { return string(d) }
func (d denial) Unwrap() error { return nodeapi.ErrDenied }

// method turns the errors of handle into the codes that [Client] turns back.
func method[T any](path string, handle func(context.Context, T) (any, error)) grpc.MethodDesc {
	return nodeapi.JSONMethod(path, func(ctx context.Context, request T) (any, error) {
		response, err := handle(ctx, request)
		switch e, ok := errors.AsType[*explained](err); {
		case ok && e.kind == ErrRemoved:
			return nil, status.Error(codes.NotFound, e.rest)
		case ok && e.kind == ErrReplaced:
			return nil, status.Error(codes.AlreadyExists, e.rest)
		case errors.Is(err, nodeapi.ErrDenied):
			return nil, status.Error(codes.PermissionDenied, err.Error())
		case err != nil:
			return nil, status.Error(codes.Unavailable, err.Error())
		default:
			return response, nil
		}
	})
}

// Client calls the service.
type Client struct{ API *nodeapi.Client }

// Issue requests a certificate. A rejection wraps [nodeapi.ErrDenied].
func (c Client) Issue(ctx context.Context, r Request) (response Response, err error) {
	err = c.call(ctx, issuePath, r, &response)
	return response, err
}

// Forget asks for the removal of a node whose Node object was deleted or, without
// Kubernetes, of the caller.
func (c Client) Forget(ctx context.Context, node string) error {
	return c.call(ctx, forgetPath, node, new(any))
}

// Abandon is Forget for a caller whose join has failed. Its token becomes valid again.
func (c Client) Abandon(ctx context.Context) error { return c.call(ctx, abandonPath, nil, new(any)) }

func (c Client) call(ctx context.Context, path string, request, response any) error {
	out := new(wrapperspb.BytesValue)
	err := c.API.Invoke(ctx, path, wrapperspb.Bytes(encode(request)), out)
	switch s := status.Convert(err); s.Code() {
	case codes.OK:
		return json.Unmarshal(out.GetValue(), response)
	case codes.PermissionDenied, codes.Unauthenticated:
		return denial(s.Message())
	case codes.NotFound:
		return &explained{kind: ErrRemoved, rest: s.Message()}
	case codes.AlreadyExists:
		return &explained{kind: ErrReplaced, rest: s.Message()}
	case codes.Unimplemented:
		return errors.New("the controller does not run with --node-credentials")
	default:
		return errors.New(s.Message())
	}
}
