package extauthz

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	auth "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"causeway/lb/l7/exchange"
)

// The one unary call goes through net/http, like the proxy's other requests. A
// gRPC client would bring its own balancer, which knows nothing of network policy.

const (
	checkMethod = "/envoy.service.auth.v3.Authorization/Check"
	// prefixSize is that of a message's compression flag and length.
	prefixSize = 5
	// maxResponse limits a CheckResponse, in bytes.
	maxResponse = 256 << 10
)

func (c *Client) grpcRequest(check *Check) (*http.Request, error) {
	attributes := &auth.AttributeContext{
		Source: &auth.AttributeContext_Peer{
			Address: address(check.Source), Principal: text(check.Principal), Labels: check.Labels,
		},
		Destination:       &auth.AttributeContext_Peer{Address: address(check.Destination)},
		Request:           &auth.AttributeContext_Request{Time: timestamppb.Now(), Http: c.attributes(check)},
		ContextExtensions: c.config.Context,
	}
	if check.SNI != "" {
		attributes.TlsSession = &auth.AttributeContext_TLSSession{Sni: text(check.SNI)}
	}

	message := &auth.CheckRequest{Attributes: attributes}
	frame, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, prefixSize), message)
	if err != nil {
		return nil, fmt.Errorf("encoding the check: %w", err)
	}

	binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-prefixSize))
	service := c.config.Backend.Service
	header := http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	return newRequest(http.MethodPost, service.Name+"."+service.Namespace, checkMethod, header, frame), nil
}

func (c *Client) attributes(check *Check) *auth.AttributeContext_HttpRequest {
	headers := make(map[string]string, len(check.Header)+5)
	for name, values := range check.Header {
		headers[strings.ToLower(name)] = text(strings.Join(values, ","))
	}

	for name, value := range map[string]string{
		":authority": check.Host, ":method": check.Method, ":path": check.Target, ":scheme": check.Scheme,
	} {
		if c.sends(name) {
			headers[name] = text(value)
		}
	}

	if check.Size > 0 && c.sends("content-length") {
		headers["content-length"] = strconv.FormatInt(check.Size, 10)
	}

	return &auth.AttributeContext_HttpRequest{
		Id: strconv.FormatUint(rand.Uint64(), 10), Method: check.Method, Scheme: check.Scheme,
		Host: text(check.Host),
		Path: text(check.Target), Protocol: check.Protocol, Headers: headers,
		Size: check.Size, Body: text(string(check.Body)), RawBody: check.Body,
	}
}

// text makes a string fit for protobuf, with Envoy's replacement character.
func text(s string) string { return strings.ToValidUTF8(s, "!") }

func address(a netip.AddrPort) *core.Address {
	return &core.Address{Address: &core.Address_SocketAddress{SocketAddress: &core.SocketAddress{
		Address:       a.Addr().String(),
		PortSpecifier: &core.SocketAddress_PortValue{PortValue: uint32(a.Port())},
	}}}
}

func readResponse(response *http.Response) (*auth.CheckResponse, error) {
	frame, err := io.ReadAll(io.LimitReader(response.Body, prefixSize+maxResponse+1))
	// The server's message is left out, since it may quote the request.
	switch status := cmp.Or(response.Trailer.Get("Grpc-Status"), response.Header.Get("Grpc-Status")); {
	case err != nil:
		return nil, fmt.Errorf("reading the server's response: %w", err)
	case len(frame) > prefixSize+maxResponse:
		return nil, fmt.Errorf("the server's response has more than %d bytes", maxResponse)
	case response.StatusCode != http.StatusOK || status != "0":
		return nil, fmt.Errorf("the call ended with HTTP status %d and gRPC status %.8q",
			response.StatusCode, status)
	}
	message := new(auth.CheckResponse)
	if len(frame) < prefixSize || frame[0] != 0 || int(binary.BigEndian.Uint32(frame[1:])) != len(frame)-prefixSize ||
		proto.Unmarshal(frame[prefixSize:], message) != nil {
		return nil, errors.New("the server's response is not one uncompressed CheckResponse")
	}
	return message, nil
}

func (c *Client) grpcDecision(
	response *http.Response, has func(string) bool,
) (d Decision, err error) {
	message, err := readResponse(response)
	switch denied := message.GetDeniedResponse(); {
	case err != nil:
		return d, err
	case message.GetErrorResponse() != nil:
		return grpcDenial(message.GetErrorResponse(), cmp.Or(c.config.FailureStatus, http.StatusForbidden))
	case message.GetStatus().GetCode() != 0, denied != nil && message.GetStatus() == nil:
		return grpcDenial(denied, http.StatusForbidden)
	}
	ok := message.GetOkResponse()
	if d.Request, err = requestEdits(ok.GetHeaders(), has); err != nil {
		return d, err
	}

	d.Request, d.Query = removeHeaders(d.Request, ok.GetHeadersToRemove()), newQueryEdit(ok)
	d.Response, err = responseEdits(ok.GetResponseHeadersToAdd())
	return d, err
}

func grpcDenial(denied *auth.DeniedHttpResponse, status int) (Decision, error) {
	if code := int(denied.GetStatus().GetCode()); code >= http.StatusOK && code <= 599 {
		status = code
	}
	headers, err := responseEdits(denied.GetHeaders())
	return deny(status, headers, []byte(denied.GetBody())), err
}

// editOf returns a header as an edit. Its name is empty for a pseudo-header.
func editOf(h *core.HeaderValueOption) (exchange.Edit, error) {
	e := exchange.Edit{
		Op: exchange.Set, Name: strings.ToLower(h.GetHeader().GetKey()),
		Value: strings.Trim(cmp.Or(h.GetHeader().GetValue(), string(h.GetHeader().GetRawValue())), " \t"),
	}

	//lint:ignore SA1019 ext_authz still relies on it, because append_action's default means "replace" here.
	if h.GetAppend().GetValue() {
		e.Op = exchange.Add
	}

	switch {
	case strings.HasPrefix(e.Name, ":"):
		return exchange.Edit{}, nil
	case !httpguts.ValidHeaderFieldName(e.Name) || !httpguts.ValidHeaderFieldValue(e.Value):
		return e, fmt.Errorf("the server sent an invalid header %.64q", e.Name)
	}
	return e, nil
}

func requestEdits(
	headers []*core.HeaderValueOption, has func(string) bool,
) (edits []exchange.Edit, _ error) {
	for _, h := range headers {
		e, err := editOf(h)
		switch action := h.GetAppendAction(); {
		case err != nil:
			return nil, err
		case e.Name == "":
		case action == core.HeaderValueOption_ADD_IF_ABSENT && (has(e.Name) || mentions(edits, e.Name)):
		case action == core.HeaderValueOption_OVERWRITE_IF_EXISTS && !has(e.Name) && !mentions(edits, e.Name):
		default:
			edits = append(edits, e)
		}
	}
	return edits, nil
}

// responseEdits keeps all values of a header, such as several cookies.
func responseEdits(headers []*core.HeaderValueOption) (edits []exchange.Edit, _ error) {
	for _, h := range headers {
		e, err := editOf(h)
		if err != nil {
			return nil, err
		}
		switch action := h.GetAppendAction(); {
		case action == core.HeaderValueOption_ADD_IF_ABSENT:
			e.Op = exchange.AddIfAbsent
		case action == core.HeaderValueOption_OVERWRITE_IF_EXISTS:
			e.Op = exchange.SetIfPresent
		case replacing(e.Name) == exchange.Add || mentions(edits, e.Name):
			e.Op = exchange.Add
		}
		if e.Name != "" {
			edits = append(edits, e)
		}
	}
	return edits, nil
}

func mentions(edits []exchange.Edit, name string) bool {
	return slices.ContainsFunc(edits, func(e exchange.Edit) bool { return e.Name == name })
}
