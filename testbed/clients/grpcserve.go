package main

import (
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// shop is a gRPC service. A call's first message selects its behavior.
type shop struct {
	quiet  bool // high volume: only totals are reported
	mu     sync.Mutex
	orders map[int64]int // how often each was executed
}

// serveGRPC serves on the requested number of addresses ("backends=4"), with
// shared counters.
func serveGRPC(words []string) error {
	s := &shop{orders: map[int64]int{}}
	backends := 1
	o := []grpc.ServerOption{grpc.MaxRecvMsgSize(64 << 20)}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		n, _ := strconv.Atoi(value) // the table has valid numbers
		switch name {
		case "backends":
			backends = n
		case "quiet":
			s.quiet = true
		case "streams":
			o = append(o, grpc.MaxConcurrentStreams(uint32(n)))
		case "age": // of connections, in milliseconds
			o = append(o, grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: time.Duration(n) * time.Millisecond, MaxConnectionAgeGrace: time.Minute}))
		}
	}
	o = append(o, grpc.StreamInterceptor(s.observe))
	var addresses []string
	var servers []*grpc.Server
	for range backends {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		server := grpc.NewServer(o...)
		server.RegisterService(&grpc.ServiceDesc{ServiceName: "shop.Shop", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{
			{StreamName: "Say", Handler: unaryEcho},
			{StreamName: "Order", Handler: s.order},
			{StreamName: "Give", ServerStreams: true, Handler: give},
			{StreamName: "Watch", ServerStreams: true, Handler: watch},
			{StreamName: "Talk", ServerStreams: true, ClientStreams: true, Handler: talk},
		}}, nil)
		go server.Serve(l)
		addresses = append(addresses, l.Addr().String())
		servers = append(servers, server)
	}
	printJSON(event{Listening: addresses})
	<-inputEnded()
	for _, server := range servers {
		server.GracefulStop()
	}
	if s.quiet {
		s.sum()
	}
	return nil
}

// observe reports a call to the harness.
func (s *shop) observe(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if s.quiet {
		return handle(srv, stream)
	}
	printJSON(event{Begun: info.FullMethod})
	err := handle(srv, stream)
	e := event{Request: info.FullMethod, End: "answered"}
	if stream.Context().Err() != nil { // it is late, or cancelled
		e.End = "client left"
	}
	fields, _ := metadata.FromIncomingContext(stream.Context())
	for name, values := range fields {
		if name != ":authority" {
			e.Fields = append(e.Fields, [2]string{name, strings.Join(values, " | ")})
		}
	}
	printJSON(e)
	return err
}

// sum reports how often the orders were executed.
func (s *shop) sum() {
	more := 0
	for _, n := range s.orders {
		if n > 1 {
			more++
		}
	}
	printJSON(event{Request: strconv.Itoa(more) + " orders executed more than once"})
}

// unaryEcho echoes the message, or runs its command: "error CODE LENGTH", "slow MS".
func unaryEcho(_ any, stream grpc.ServerStream) error {
	var in wrapperspb.StringValue
	if err := stream.RecvMsg(&in); err != nil {
		return err
	}
	words := strings.Fields(in.Value[:min(len(in.Value), 40)])
	n := 0
	if len(words) > 1 {
		n, _ = strconv.Atoi(words[len(words)-1])
	}
	switch {
	case len(words) == 3 && words[0] == "error":
		code, _ := strconv.Atoi(words[1])
		stream.SetTrailer(metadata.Pairs("shop-detail", "1"))
		return status.Error(codes.Code(code), strings.Repeat("x", n))
	case len(words) == 2 && words[0] == "slow":
		if !wait(stream.Context(), n) {
			// A response could still reach a client whose own timer is late.
			return status.FromContextError(stream.Context().Err()).Err()
		}
	}
	if err := stream.SendHeader(metadata.Pairs("shop-name", "corner")); err != nil {
		return err
	}
	stream.SetTrailer(metadata.Pairs("shop-sum", "1"))
	return stream.SendMsg(&in)
}

func (s *shop) order(_ any, stream grpc.ServerStream) error {
	var number wrapperspb.Int64Value
	if err := stream.RecvMsg(&number); err != nil {
		return err
	}
	s.mu.Lock()
	s.orders[number.Value]++
	s.mu.Unlock()
	return stream.SendMsg(&number)
}

// give sends the requested number of bytes in 64 KiB messages.
func give(_ any, stream grpc.ServerStream) error {
	var size wrapperspb.Int64Value
	if err := stream.RecvMsg(&size); err != nil {
		return err
	}
	piece := wrapperspb.Bytes(content(64 << 10))
	for rest := int(size.Value); rest > 0; rest -= len(piece.Value) {
		piece.Value = piece.Value[:min(rest, len(piece.Value))]
		if err := stream.SendMsg(piece); err != nil {
			return err
		}
	}
	return nil
}

// watch sends an event at once, and one each second, until the client leaves.
func watch(_ any, stream grpc.ServerStream) error {
	var in wrapperspb.StringValue
	if err := stream.RecvMsg(&in); err != nil {
		return err
	}
	for {
		if err := stream.SendMsg(wrapperspb.String("news")); err != nil {
			return err
		}
		if !wait(stream.Context(), 1000) {
			return nil
		}
	}
}

// talk echoes each message.
func talk(_ any, stream grpc.ServerStream) error {
	for {
		var m wrapperspb.StringValue
		if err := stream.RecvMsg(&m); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if err := stream.SendMsg(&m); err != nil {
			return err
		}
	}
}

func method(name string) string { return "/shop.Shop/" + name }
