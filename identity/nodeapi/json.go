package nodeapi

import (
	"context"
	"encoding/json"
	"path"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// JSONMethod describes a unary method whose messages are JSON in a BytesValue.
// fullMethod is "/SERVICE/METHOD". The errors of handle must be gRPC statuses.
func JSONMethod[Request, Response any](
	fullMethod string, handle func(context.Context, Request) (Response, error),
) grpc.MethodDesc {
	call := func(ctx context.Context, message any) (any, error) {
		var request Request
		if json.Unmarshal(message.(*wrapperspb.BytesValue).GetValue(), &request) != nil {
			return nil, status.Error(codes.InvalidArgument, "the request is not valid JSON")
		}

		response, err := handle(ctx, request)
		if err != nil {
			return nil, err
		}
		text, err := json.Marshal(response)
		return wrapperspb.Bytes(text), err
	}

	handler := func(
		server any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
	) (any, error) {
		in := new(wrapperspb.BytesValue)
		if err := decode(in); err != nil {
			return nil, err
		}
		if intercept == nil {
			return call(ctx, in)
		}
		return intercept(ctx, in, &grpc.UnaryServerInfo{Server: server, FullMethod: fullMethod}, call)
	}
	return grpc.MethodDesc{MethodName: path.Base(fullMethod), Handler: handler}
}
