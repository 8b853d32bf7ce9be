package httpserver

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
)

var errNoClientSocket = errors.New("the client has no established socket on this machine")

// ClientUser returns the ID of the user who owns the client's socket. It fails if the client is on another
// machine. On systems other than Linux, it returns errors.ErrUnsupported. A call takes several milliseconds.
func ClientUser(r *http.Request) (uid int, err error) {
	if runtime.GOOS != "linux" {
		return 0, errors.ErrUnsupported
	}
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	client, err := netip.ParseAddrPort(r.RemoteAddr)
	if !ok || err != nil {
		return 0, errNoClientSocket
	}

	// The kernel can skip a row while other sockets close, so each table gets a second try.
	for _, ipv6 := range []bool{false, true, false, true} {
		if uid, err = socketOwner(client, local.AddrPort(), ipv6); !errors.Is(err, errNoClientSocket) {
			break
		}
	}
	return uid, err
}

// socketOwner searches one of the kernel's socket tables. It accepts only an established socket, because the
// tables attribute closed sockets to root.
func socketOwner(from, to netip.AddrPort, ipv6 bool) (uid int, _ error) {
	const established, uidColumn = "01", 7
	path := "/proc/net/tcp"
	if ipv6 {
		path += "6"
	}
	table, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, errNoClientSocket
	} else if err != nil {
		return 0, err
	}
	defer table.Close()

	key := fmt.Appendf(nil, " %s %s %s ", tableAddress(from, ipv6), tableAddress(to, ipv6), established)
	rows := bufio.NewScanner(table)
	for rows.Scan() {
		if !bytes.Contains(rows.Bytes(), key) {
			continue
		}
		if columns := bytes.Fields(rows.Bytes()); len(columns) > uidColumn {
			return strconv.Atoi(string(columns[uidColumn]))
		}
	}
	if err := rows.Err(); err != nil {
		return 0, err
	}
	return 0, errNoClientSocket
}

// tableAddress formats an address as the socket tables do. An IPv6 socket can have a mapped IPv4 address.
func tableAddress(address netip.AddrPort, ipv6 bool) (text []byte) {
	ip := net.IP(address.Addr().Unmap().AsSlice())
	if ipv6 {
		ip = ip.To16()
	}
	for word := range slices.Chunk(ip, 4) {
		text = fmt.Appendf(text, "%08X", binary.NativeEndian.Uint32(word))
	}
	return fmt.Appendf(text, ":%04X", address.Port())
}
