//go:build linux

package server

import (
	"fmt"
	"io"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// harmlessMessages are warnings and errors that etcd logs in normal operation. They
// need no action, and would teach operators to ignore the log.
var harmlessMessages = map[string]bool{
	// At the first start: the data has no raft term yet, and gets one a moment
	// later.
	"Failed to detect schema version":  true,
	"failed to update storage version": true,
	// At every start: clients authenticate by certificate, not by token.
	"simple token is not cryptographically signed": true,
	// At every start: a client port for gRPC alone would need a second one for HTTP.
	"Running http and grpc server on single port. This is not recommended for production.": true,
	// When a disconnected cluster's nodes keep sending requests, and when users
	// change during a request, which the client then retries.
	"cannot find a user for permission check":                       true,
	"request auth revision is less than current node auth revision": true,
	"ignored grant role request to a user":                          true,
	// At every stop, because the listeners are closed. If one fails earlier, Serve
	// returns its error.
	"setting up serving from embedded etcd failed.": true,
	"stopping secure grpc server due to error":      true,
	"stopped secure grpc server due to error":       true,
}

// serverLogger returns a logger for etcd that writes lines of text to w.
func serverLogger(level string, w io.Writer) (*zap.Logger, error) {
	l, err := zapcore.ParseLevel(level)
	if err != nil {
		return nil, fmt.Errorf("kvstore: log level %q: want debug, info, warn or error", level)
	}
	encoder := zap.NewProductionEncoderConfig()
	encoder.EncodeTime = zapcore.RFC3339TimeEncoder
	encoder.CallerKey = zapcore.OmitKey
	core := zapcore.NewCore(zapcore.NewConsoleEncoder(encoder), zapcore.Lock(zapcore.AddSync(w)), l)
	return zap.New(filteredCore{core}), nil
}

// filteredCore drops expected messages.
type filteredCore struct {
	zapcore.Core
}

func (c filteredCore) With(fields []zapcore.Field) zapcore.Core {
	return filteredCore{c.Core.With(fields)}
}

func (c filteredCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if harmlessMessages[entry.Message] {
		return checked
	}
	return c.Core.Check(entry, checked)
}
