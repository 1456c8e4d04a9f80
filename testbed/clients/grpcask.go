package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

var background = context.Background()

var bidirectional = &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}

// runGRPCClient makes calls with grpc-go. Its arguments are "CALL METHOD/MESSAGE …", or
// a name in shows.
func runGRPCClient(words []string) error {
	address := words[0]
	if show := shows[words[1]]; show != nil {
		a, err := show(address, words[2:])
		if err != nil {
			a.Status, a.Error = status.Code(err).String(), status.Convert(err).Message()
		}
		printJSON(a)
		return nil
	}
	r, err := parseRequest(words[1:])
	if err != nil {
		return err
	}
	cc, err := dial(address)
	if err != nil {
		return err
	}
	defer cc.Close()
	r.all(func() clientResult { return call(cc, r) })
	return nil
}

func dial(address string, o ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, append(o, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))...)
}

// call makes one call of any kind.
func call(cc *grpc.ClientConn, r request) clientResult {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if r.leave {
		go func() {
			<-inputEnded()
			cancel()
		}()
	}
	for _, f := range r.fields {
		if f[0] == "timeout" {
			d, _ := time.ParseDuration(f[1]) // the table has valid durations
			ctx, cancel = context.WithTimeout(ctx, d)
			defer cancel()
			continue
		}
		ctx = metadata.AppendToOutgoingContext(ctx, f[0], f[1])
	}
	name, message, _ := strings.Cut(r.target, "/")
	body := newMeasure()
	stream, err := converse(ctx, cc, name, strings.ReplaceAll(message, "/", " "), r, body)
	a := clientResult{Status: status.Code(err).String(), Body: body.String(), Error: status.Convert(err).Message()}
	if code := status.Code(err); code == codes.DeadlineExceeded || code == codes.Canceled {
		a.Error = "" // the client's own, or the server's if that was sooner
	}
	if n := len(a.Error); n > 1000 {
		a.Error = fmt.Sprintf("%d bytes", n)
	}
	if stream != nil {
		if header, err := stream.Header(); err == nil {
			a.Fields = pairs(map[string][]string(header))
		}
		trailers := stream.Trailer()
		if status.Code(err) == codes.DeadlineExceeded {
			delete(trailers, "content-type") // Present if the other end's timer fired first.
		}
		a.Trailers = pairs(map[string][]string(trailers))
	}
	return a
}

// converse sends the request's messages, and reads the responses into body.
func converse(ctx context.Context, cc *grpc.ClientConn, name, message string, r request, body io.Writer) (grpc.ClientStream, error) {
	stream, err := cc.NewStream(ctx, bidirectional, method(name))
	if err != nil {
		return nil, err
	}
	if r.size >= 0 {
		message = string(content(r.size))
	}
	var in any = wrapperspb.String(message)
	if n, err := strconv.ParseInt(message, 10, 64); err == nil && r.size < 0 {
		in = wrapperspb.Int64(n)
	}
	if err := stream.SendMsg(in); err != nil && err != io.EOF { // io.EOF: RecvMsg has the reason
		return stream, err
	}
	if err := stream.CloseSend(); err != nil {
		return stream, err
	}
	for n := 0; r.read < 0 || n < r.read; n++ {
		var out wrapperspb.BytesValue // on the wire it is a string, too
		if err := stream.RecvMsg(&out); err == io.EOF {
			return stream, nil
		} else if err != nil {
			return stream, err
		}
		_, _ = body.Write(out.Value) // this writer never fails
	}
	return nil, nil // disconnect: any further messages would depend on timing
}
