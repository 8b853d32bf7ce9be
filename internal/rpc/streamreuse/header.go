// Package streamreuse runs successive gRPC calls on one stream. Opening a stream costs more CPU time than a
// small read, because both sides encode headers, and the server starts a goroutine whose stack must grow.
//
// A carrier is a stream of the method Method. It serves one call at a time, so each call has its own flow
// control window and cannot delay another call. A call consists of these messages:
//  1. The client sends a header with the number of the call, its method and its metadata.
//  2. The client and the handler exchange the usual messages of the method.
//  3. Before the handler's first message, the server repeats the number. The client therefore never
//     mistakes a message of an earlier call for its response.
//
// Interceptors and handlers run once per call, as on a stream of their own. A call that fails or is
// canceled ends its carrier. A successful call has no trailer, so its response must mark its own end. The
// deadline of a call is not sent, because the client cancels the carrier at that time.
//
// Client and Server are the two sides. Both need rpcframe.Codec.
package streamreuse

import (
	"encoding/binary"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

const serviceName, methodName = "duramen.Carrier", "Calls"

// Method is the full name of the gRPC method of a carrier.
const Method = "/" + serviceName + "/" + methodName

// maxHeaderBytes bounds the memory of the decoded metadata. A real header has about 200 bytes.
const maxHeaderBytes = 16 << 10

// header starts a call. Its encoding is the number as a uvarint, the method, and a key and a value for each
// entry of the metadata. Each string is preceded by its length.
type header struct {
	number   uint64 // counts the calls of a carrier from 1
	method   string // has the form "/service/name"
	metadata metadata.MD
}

func (h header) encode() *rpcframe.Frame {
	frame := rpcframe.AppendText(binary.AppendUvarint(make([]byte, 0, 256), h.number), h.method)
	for key, values := range h.metadata {
		for _, value := range values {
			frame = rpcframe.AppendText(rpcframe.AppendText(frame, key), value)
		}
	}
	return new(rpcframe.Frame(frame))
}

// decodeHeader decodes the header of the call with the given number. Its errors are gRPC status errors.
func decodeHeader(frame rpcframe.Frame, number uint64) (header, error) {
	if len(frame) > maxHeaderBytes {
		return header{}, status.Errorf(codes.Internal, "call header has %d bytes, the limit is %d",
			len(frame), maxHeaderBytes)
	}

	d := rpcframe.NewDecoder(frame)
	h := header{number: d.Uvarint(), method: d.Text(), metadata: metadata.MD{}}
	for d.More() {
		key := d.Text()
		h.metadata[key] = append(h.metadata[key], d.Text())
	}
	if d.Err() != nil || h.number != number {
		return header{}, status.Errorf(codes.Internal, "message is not the header of call %d", number)
	}
	return h, nil
}

// encodeNumber returns the message that precedes the response to a call.
func encodeNumber(number uint64) rpcframe.Frame {
	return binary.LittleEndian.AppendUint64(nil, number)
}
