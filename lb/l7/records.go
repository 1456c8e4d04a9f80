package l7

import (
	"net/http"
	"time"

	"causeway/internal/routing/proxyrecord"
	"causeway/lb/l7/exchange"
)

// countRejection accounts for a gateway's connection that ends before any request.
func (p *proxy) countRejection(client *exchange.Client, reason string) {
	p.observer.Rejected(reason)
	if p.records.Admit() {
		p.records.Add(&proxyrecord.Record{
			End: time.Now(), Client: client.Address, Frontend: client.Frontend, Local: reason,
		})
	}
}

// sendRecords streams the records of requests and DNS queries to the agent.
func (p *proxy) sendRecords(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/octet-stream")
	response := http.NewResponseController(w)
	if response.Flush() != nil {
		return
	}
	// An error means that the agent is gone. The next one reconnects.
	_ = p.records.Send(r.Context(), func(frame []byte) error {
		if _, err := w.Write(frame); err != nil {
			return err
		}
		return response.Flush()
	})
}
