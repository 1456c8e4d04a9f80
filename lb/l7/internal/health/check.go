package health

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
)

// maxResponse limits how much of a response is read, in bytes.
const maxResponse = 64 << 10

// checkHTTP passes if the status is from 200 to 399.
func checkHTTP(
	ctx context.Context, conn net.Conn, e *balance.Endpoint, path string, http2 bool,
) error {
	transport := &http.Transport{
		Protocols:              new(http.Protocols),
		DialContext:            func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: maxResponse,
	}
	transport.Protocols.SetHTTP1(!http2)
	transport.Protocols.SetUnencryptedHTTP2(http2)
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+host(e)+path, nil)
	if err != nil {
		return fmt.Errorf("GET %s: %w", path, err)
	}

	request.Header.Set("User-Agent", userAgent)
	response, err := transport.RoundTrip(request) // does not follow redirects
	if err != nil {
		return checkError{fmt.Errorf("GET %s: %w", path, err), notServed}
	}
	defer response.Body.Close()
	_, _ = io.CopyN(io.Discard, response.Body, maxResponse)

	// gRPC servers reject a GET with 415, or with 200 and a gRPC error.
	if response.StatusCode == http.StatusUnsupportedMediaType || response.Header.Get("Grpc-Status") != "" ||
		strings.HasPrefix(response.Header.Get("Content-Type"), "application/grpc") {
		return checkError{fmt.Errorf("GET %s: status %d from a gRPC server; set %s to grpc, "+
			"or add the port that serves this path to the Service",
			path, response.StatusCode, lb.AnnotationL7Health), wrongProtocol}
	}

	if response.StatusCode < 200 || response.StatusCode >= 400 {
		return checkError{fmt.Errorf("GET %s: status %d",
			path, response.StatusCode), kindOfStatus(response.StatusCode)}
	}
	return nil
}

// kindOfStatus classifies the HTTP status of a failed check.
func kindOfStatus(status int) failureKind {
	if status == http.StatusTooManyRequests ||
		(status >= 500 && status != http.StatusNotImplemented && status != http.StatusHTTPVersionNotSupported) {
		return reportedUnhealthy
	}
	return notServed
}

const userAgent = "causeway-health"

// host returns the host name that a client of the service would send.
func host(e *balance.Endpoint) string {
	name := e.Port().Key().Service
	return name.Name + "." + name.Namespace
}

// checkGRPC passes if grpc.health.v1.Health/Check returns SERVING
// (https://github.com/grpc/grpc/blob/master/doc/health-checking.md). Each
// message has a single field, so no generated stub is needed.
func checkGRPC(ctx context.Context, conn net.Conn, e *balance.Endpoint, service string) error {
	transport := &http.Transport{
		Protocols:              new(http.Protocols),
		DialContext:            func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		MaxResponseHeaderBytes: maxResponse,
	}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+host(e)+"/grpc.health.v1.Health/Check",
		bytes.NewReader(healthRequest(service)))
	if err != nil {
		return fmt.Errorf("gRPC health: %w", err)
	}

	request.Header.Set("Content-Type", "application/grpc")
	request.Header.Set("Te", "trailers")
	request.Header.Set("User-Agent", userAgent)
	response, err := transport.RoundTrip(request)
	if err != nil {
		return checkError{fmt.Errorf("gRPC health: %w", err), notServed}
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponse))
	if err != nil {
		return fmt.Errorf("gRPC health: %w", err)
	}

	status := response.Trailer.Get("Grpc-Status")
	if status == "" {
		status = response.Header.Get("Grpc-Status") // trailers only
	}

	if response.StatusCode != http.StatusOK || status != "0" {
		kind := reportedUnhealthy
		if status == "" || status == "5" || status == "12" { // not gRPC, NOT_FOUND, UNIMPLEMENTED
			kind = notServed
		}
		return checkError{
			fmt.Errorf("gRPC health of service %q: HTTP status %d, gRPC status %q",
				service, response.StatusCode, status),
			kind,
		}
	}

	if serving := parseHealthResponse(body); serving != 1 {
		return checkError{
			fmt.Errorf("gRPC health of service %q: %s",
				service, servingNames[min(serving, uint64(len(servingNames)-1))]), reportedUnhealthy,
		}
	}
	return nil
}

var servingNames = []string{"UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN", "an unknown status"}

// healthRequest is a length-prefixed HealthCheckRequest{service = 1}.
func healthRequest(service string) []byte {
	var message []byte
	if service != "" {
		message = binary.AppendUvarint(append(message, 1<<3|2), uint64(len(service)))
		message = append(message, service...)
	}
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
}

// parseHealthResponse parses a length-prefixed HealthCheckResponse{status = 1}. It
// returns 0 (UNKNOWN) for a malformed message.
func parseHealthResponse(body []byte) uint64 {
	if len(body) < 7 || body[0] != 0 || binary.BigEndian.Uint32(body[1:]) != uint32(len(body)-5) || body[5] != 1<<3 {
		return 0
	}
	status, n := binary.Uvarint(body[6:])
	if n <= 0 {
		return 0
	}
	return status
}
