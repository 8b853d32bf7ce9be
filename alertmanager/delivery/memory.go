package delivery

import (
	"sync"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

// These constants estimate memory in bytes.
const (
	// attemptBytes covers the client and its connections.
	attemptBytes = 256 << 10
	// smallResponseBytes is the part of the responses that attemptBytes covers. It includes TLS handshakes.
	smallResponseBytes = 16 << 10
	// responseCopies covers decoding the remainder. Telegram's client turns two bytes into a large struct.
	responseCopies, telegramResponseCopies = 50, 400
	// These constants are the size of an alert and of a label as text, without names and values.
	alertBytes, labelBytes = 300, 24
	// textCopies is the number of copies that an integration makes while it truncates and encodes a text.
	textCopies = 5
)

// memory adds up the memory of one attempt. The goroutines that read responses also use it.
type memory struct {
	mu             sync.Mutex
	reserve        func(total int64) error
	used, reserved int64
	err            error // the first error of reserve
}

// add reserves n bytes until the end of the attempt.
func (m *memory) add(n int64) error {
	m.mu.Lock()
	m.used += n
	m.mu.Unlock()
	return m.borrow(0)
}

// borrow reserves n bytes until the next call.
func (m *memory) borrow(n int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err == nil && m.used+n > m.reserved {
		m.reserved = m.used + n
		m.err = m.reserve(m.reserved)
	}
	return m.err
}

// denied returns the first error of reserve.
func (m *memory) denied() error { return m.borrow(0) }

// chargeResponse reserves the memory for further bytes of a response.
func (a *attempt) chargeResponse(bytes int64) error {
	bytes = max(0, min(bytes, a.network.received.Load()-smallResponseBytes))
	if a.Integration.Kind == "telegram" {
		return a.memory.add(telegramResponseCopies * bytes)
	}
	return a.memory.add(responseCopies * bytes)
}

// textBytes estimates the size of the alerts as JSON.
func (m *Message) textBytes() int {
	size := len(m.GroupKey) + labelSetBytes(m.GroupLabels)
	for i, a := range m.Alerts {
		labels := labelSetBytes(a.Labels) + labelSetBytes(a.Annotations)
		size += alertBytes + labels + templates.EscapedBytes(a.GeneratorURL)
		if i == 0 {
			size += labels // for the common labels and annotations
		}
	}
	return size
}

func labelSetBytes(set model.LabelSet) (size int) {
	for name, value := range set {
		size += labelBytes + templates.EscapedBytes(string(name)) + templates.EscapedBytes(string(value))
	}
	return size
}
