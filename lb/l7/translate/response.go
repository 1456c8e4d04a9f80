package translate

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"sync"
)

const copySize = 32 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copySize]byte) }}

// forwardResponse forwards the response to the client. It returns the cause if the
// response is truncated.
func (c *call) forwardResponse(ctx context.Context, resp *http.Response) *failure {
	c.stopInterim()
	c.body.commit()
	c.idle.markResponding()
	c.setResponseHeaders(resp)
	c.record.Status, c.record.Local = resp.StatusCode, ""
	c.w.WriteHeader(resp.StatusCode)
	if why := c.forwardBody(ctx, resp); why != nil {
		c.record.Local = why.text
		c.truncated = !c.grpc || why == clientGone
		if c.grpc {
			c.record.GRPC = why.grpc
			c.w.Header().Set(http.TrailerPrefix+"Grpc-Status", strconv.Itoa(why.grpc))
			c.w.Header().Set(http.TrailerPrefix+"Grpc-Message", why.Error())
		}
		return why
	}
	for name, values := range resp.Trailer {
		c.w.Header()[http.TrailerPrefix+name] = values
	}
	if c.grpc {
		status := resp.Trailer.Get("Grpc-Status")
		if status == "" {
			status = resp.Header.Get("Grpc-Status")
		}
		if n, err := strconv.Atoi(status); err == nil {
			c.record.GRPC = n
		}
	}
	return nil
}

func (c *call) forwardBody(ctx context.Context, resp *http.Response) *failure {
	if c.r.Method == http.MethodHead || resp.ContentLength == 0 {
		return nil
	}
	out := http.NewResponseController(c.w)
	if resp.ContentLength < 0 {
		_ = out.Flush() // A streaming response may start long before its first message.
	}
	buffer := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(buffer)
	for {
		n, err := resp.Body.Read(buffer[:])
		c.idle.touch()
		if n > 0 {
			if _, err := c.w.Write(buffer[:n]); err != nil {
				why, _ := c.classifyFailure(ctx, clientGone)
				return why
			}
			c.record.Out += int64(n)
			if err == nil {
				_ = out.Flush()
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			why, _ := c.classifyFailure(ctx, connectionLost)
			return why
		}
	}
}
