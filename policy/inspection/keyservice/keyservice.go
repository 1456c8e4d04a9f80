// Package keyservice is the gRPC service on the controller's node API by which
// agents get their keys for TLS inspection.
//
// Its messages are JSON in a BytesValue, since the agent passes the same types on
// to its proxy as JSON.
package keyservice

import (
	"context"
	"encoding/json"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/identity/nodeapi"
	"causeway/policy/inspection"
)

const (
	service = "causeway.inspection.v1.Keys"
	path    = "/" + service + "/Get"
)

// Provider returns the keys of an authenticated node.
type Provider interface {
	Keys(ctx context.Context, node string, request inspection.Request) (inspection.Response, error)
}

// Register adds the service to a nodeapi.Server.
func Register(server grpc.ServiceRegistrar, provider Provider) {
	get := nodeapi.JSONMethod(path, func(ctx context.Context, request inspection.Request) (inspection.Response, error) {
		node := nodeapi.Node(ctx)
		if node == "" {
			return inspection.Response{}, status.Error(codes.Unauthenticated, "the caller is not a node")
		}

		response, err := provider.Keys(ctx, node, request)
		if err != nil {
			return inspection.Response{}, status.Error(codes.Unavailable, err.Error())
		}
		return response, nil
	})
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: service, HandlerType: (*Provider)(nil), Methods: []grpc.MethodDesc{get},
	}, provider)
}

// Client is an inspection.Source that calls the controller.
type Client struct{ Conn grpc.ClientConnInterface }

// Keys implements inspection.Source.
func (c Client) Keys(ctx context.Context, request inspection.Request) (response inspection.Response, err error) {
	text, err := json.Marshal(request)
	if err != nil {
		return response, err
	}
	out := new(wrapperspb.BytesValue)
	switch err := c.Conn.Invoke(ctx, path, wrapperspb.Bytes(text), out); {
	case status.Code(err) == codes.Unimplemented:
		return response, inspection.ErrDisabled
	case err != nil:
		return response, errors.New("the controller is unavailable: " + status.Convert(err).Message())
	case json.Unmarshal(out.Value, &response) != nil: // Its error might quote a key.
		return inspection.Response{}, errors.New("the controller's response is not valid JSON")
	}
	return response, nil
}
