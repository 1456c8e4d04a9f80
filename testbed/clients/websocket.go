package main

import (
	"io"

	"golang.org/x/net/websocket"
)

// runWebSocketClient sends a message, reads it back, and closes.
func runWebSocketClient(address string, r request) clientResult {
	c, err := websocket.Dial("ws://"+address+r.target, "", "http://"+address)
	if err != nil {
		return clientResult{Error: err.Error()}
	}
	defer c.Close()
	go c.Write(content(r.size)) // concurrently, because the message may exceed the socket buffers
	got := newMeasure()
	_, err = io.CopyN(got, c, int64(r.size))
	a := clientResult{Status: "101", Body: got.String()}
	if err != nil {
		a.Error = err.Error()
	}
	return a
}
