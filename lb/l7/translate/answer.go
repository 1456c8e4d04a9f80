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

// pass forwards the response to the client. It returns the cause if the
// response is truncated.
func (c *call) pass(ctx context.Context, answer *http.Response) *failure {
	c.settle()
	c.body.commit()
	c.quiet.answering()
	c.answerFields(answer)
	c.record.Status, c.record.Local = answer.StatusCode, ""
	c.w.WriteHeader(answer.StatusCode)
	if why := c.passBody(ctx, answer); why != nil {
		c.record.Local = why.text
		c.cutOff = !c.grpc || why == clientGone
		if c.grpc {
			c.record.GRPC = why.grpc
			c.w.Header().Set(http.TrailerPrefix+"Grpc-Status", strconv.Itoa(why.grpc))
			c.w.Header().Set(http.TrailerPrefix+"Grpc-Message", why.Error())
		}
		return why
	}
	for name, values := range answer.Trailer {
		c.w.Header()[http.TrailerPrefix+name] = values
	}
	if c.grpc {
		status := answer.Trailer.Get("Grpc-Status")
		if status == "" {
			status = answer.Header.Get("Grpc-Status")
		}
		if n, err := strconv.Atoi(status); err == nil {
			c.record.GRPC = n
		}
	}
	return nil
}

func (c *call) passBody(ctx context.Context, answer *http.Response) *failure {
	if c.r.Method == http.MethodHead || answer.ContentLength == 0 {
		return nil
	}
	out := http.NewResponseController(c.w)
	if answer.ContentLength < 0 {
		_ = out.Flush() // A streaming response may start long before its first message.
	}
	buffer := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(buffer)
	for {
		n, err := answer.Body.Read(buffer[:])
		c.quiet.moved()
		if n > 0 {
			if _, err := c.w.Write(buffer[:n]); err != nil {
				why, _ := c.judge(ctx, clientGone)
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
			why, _ := c.judge(ctx, lost)
			return why
		}
	}
}
