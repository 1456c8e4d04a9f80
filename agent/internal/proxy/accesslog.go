package proxy

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"causeway/internal/wait"
	"causeway/lb/l7/state"
)

const (
	// maxAccessLine is above the size of any line, even if all of it is escaped.
	maxAccessLine = 64 << 10
	// atomicWrite is PIPE_BUF. Other output cannot split a write of this size.
	atomicWrite = 4096
)

// copyAccessLog copies a process's access log to Config.AccessLogOutput until it
// has exited. A proxy outlives the agent's container and its output, so it cannot
// write there itself. It buffers the lines while no agent is reading.
func (p *Proxies) copyAccessLog(ctx context.Context, proc *process) {
	pauses := wait.NewBackoff(startupStatusInterval, time.Second)
	for {
		// This fails until the proxy listens, and always if it has other settings.
		if body, err := proc.admin.open(ctx, http.MethodGet, state.AccessLogPath); err == nil {
			if err := copyLines(p.cfg.AccessLogOutput, body); err != nil && ctx.Err() == nil {
				p.log.Debug("copying the access log of the proxy failed", "pid", proc.pid, "error", err)
			}
			body.Close()
		}
		select {
		case <-time.After(pauses.NextBackOff()):
		case <-proc.exited:
			return
		case <-ctx.Done():
			return
		}
	}
}

// copyLines copies whole lines, and only those that are a JSON object, because a
// proxy is not trusted.
func copyLines(to io.Writer, from io.Reader) error {
	lines := bufio.NewReaderSize(from, maxAccessLine)
	var batch []byte
	flush := func() (err error) {
		if len(batch) > 0 {
			_, err = to.Write(batch)
			batch = batch[:0]
		}
		return err
	}
	for {
		line, err := lines.ReadSlice('\n')
		if err != nil {
			if err == io.EOF {
				return nil
			}
			return err
		}
		if len(batch)+len(line) > atomicWrite {
			if err := flush(); err != nil {
				return err
			}
		}
		if line[0] == '{' && json.Valid(line) {
			batch = append(batch, line...)
		}
		if next, _ := lines.Peek(lines.Buffered()); bytes.IndexByte(next, '\n') < 0 { // The next read may block.
			if err := flush(); err != nil {
				return err
			}
		}
	}
}
