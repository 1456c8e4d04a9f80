package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"hash"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// request is a parsed table entry, such as "POST /take size=1000 times=3". Client
// programs get it as arguments.
type request struct {
	method, target string
	size           int  // of the body; -1: there is none
	chunked        bool // the length is not declared
	fields         [][2]string
	trailers       [][2]string
	times          int // sequential requests
	parallel       int // concurrent requests
	pause          time.Duration
	leave          bool   // at EOF on stdin, which signals that the server has started
	read           int    // disconnect after this many response bytes; -1 reads all
	from           string // the client's own address
	rate           string // the rate's unit: "bytes", "requests", or empty for no rate
}

func parseRequest(words []string) (r request, err error) {
	if len(words) < 2 {
		return r, fmt.Errorf("want METHOD TARGET [WORD…], got %q", words)
	}
	r = request{method: words[0], target: words[1], size: -1, times: 1, parallel: 1, read: -1}
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		switch name {
		case "size":
			r.size, err = strconv.Atoi(value)
		case "chunked":
			r.chunked = true
		case "times":
			r.times, err = strconv.Atoi(value)
		case "parallel":
			r.parallel, err = strconv.Atoi(value)
		case "pause":
			r.pause, err = time.ParseDuration(value)
		case "read":
			r.read, err = strconv.Atoi(value)
		case "from":
			r.from = value
		case "rate":
			r.rate = value
		case "leave":
			r.leave = true
		case "field", "trailer":
			key, value, _ := strings.Cut(value, ":")
			if name == "field" {
				r.fields = append(r.fields, [2]string{key, value})
			} else {
				r.trailers = append(r.trailers, [2]string{key, value})
			}
		default:
			err = fmt.Errorf("it is not known")
		}
		if err != nil {
			return r, fmt.Errorf("%q: %w", word, err)
		}
	}
	return r, nil
}

// pattern is the content of bodies, in all programs.
const pattern = "0123456789abcdef"

// content returns the first size bytes of a body.
func content(size int) []byte {
	return []byte(strings.Repeat(pattern, size/len(pattern)+1)[:size])
}

// measure counts what is written to it.
type measure struct {
	hash.Hash
	n int
}

func newMeasure() *measure { return &measure{Hash: sha256.New()} }

// received is the total of all measures in this process.
var received atomic.Int64

func (m *measure) Write(b []byte) (int, error) {
	m.n += len(b)
	received.Add(int64(len(b)))
	return m.Hash.Write(b)
}

func (m *measure) String() string {
	if m.n == 0 {
		return ""
	}
	return fmt.Sprintf("%d bytes %x", m.n, m.Sum(nil)[:4])
}

var printing sync.Mutex

// printJSON prints a line of JSON.
func printJSON(v any) {
	line, err := json.Marshal(v)
	if err != nil {
		panic(err) // they are structs of strings
	}
	printing.Lock()
	defer printing.Unlock()
	_, _ = os.Stdout.Write(append(line, '\n')) // the harness has exited
}

// inputEnded is closed when the harness has closed the program's standard input.
var inputEnded = sync.OnceValue(func() <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(ended)
	}()
	return ended
})
