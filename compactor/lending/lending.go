// Package lending runs a task on an idle worker of another compactor. Tasks and results are JSON
// values that the caller defines.
//
// A loan is one gRPC stream. The lender requests a worker, and the borrower confirms or rejects the
// request at once. The lender then sends one task. The borrower reports its progress every second, and
// finally the result. The task is canceled when the stream ends. No state outlives the stream.
package lending

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

const (
	// Method is the full name of the gRPC method.
	Method = "/" + serviceName + "/" + methodName

	serviceName = "duramen.Compactor"
	methodName  = "Borrow"

	progressInterval = time.Second
	// reserveTimeout is short, because the lender contacts its peers one after the other.
	reserveTimeout = 5 * time.Second
	// silenceTimeout limits the wait for the task, and for each progress report.
	silenceTimeout = time.Minute
)

// request is the lender's first message.
type request struct {
	// Member is the ID of the borrower. An address can be reassigned to another member.
	Member string `json:"member"`
	Pool   int    `json:"pool"`
}

// report is a message of the borrower. The last report has one of Busy, Result and Error.
type report struct {
	Busy     bool            `json:"busy,omitempty"`
	Progress merge.Snapshot  `json:"progress"`
	Result   json.RawMessage `json:"result,omitempty"`
	Error    string          `json:"error,omitempty"`
	// MemoryBytes is set in the confirmation. See Loan.MemoryBytes.
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
}

// stream is either end of a gRPC stream.
type stream interface {
	SendMsg(m any) error
	RecvMsg(m any) error
}

func send(s stream, message any) error {
	data, err := json.Marshal(message)
	if err != nil {
		return err
	}
	return s.SendMsg(new(rpcframe.Frame(data)))
}

func receive(s stream, message any) error {
	var frame rpcframe.Frame
	if err := s.RecvMsg(&frame); err != nil {
		return err
	}
	return decode(frame, message)
}

// decode rejects unknown fields. Ignoring a field from a newer release could produce a wrong block.
func decode(data []byte, value any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	return d.Decode(value)
}
