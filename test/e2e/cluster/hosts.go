package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// Network is a set of simulated hosts whose links can be disconnected. It modifies the network
// namespace of the calling process, so the caller must run in a dedicated namespace (see
// RunInNamespace). Nothing outside that namespace is changed, and the network disappears when the
// process exits.
type Network struct {
	hosts []*Host
}

// Host is a simulated host: a network namespace with its own IP addresses.
type Host struct {
	// Address is the IP address at which other hosts reach this host. Its link can be disconnected.
	Address string
	// Service is the IP address at which the test process reaches this host. Its link is never
	// disconnected.
	Service string

	link   string    // Name of the veth device that connects Address to a switch.
	holder *exec.Cmd // Idle process that keeps the namespace alive.
}

// Every process on a simulated host listens on the same ports. A process that takes over a host
// therefore gets exactly the addresses of its predecessor.
const (
	httpPort   = 9009
	rpcPort    = 9095
	gossipPort = 7946
)

// Names of the two bridge devices that act as switches. Without a partition, all hosts are
// connected to the first switch.
const (
	firstSwitch  = "switch0"
	secondSwitch = "switch1"
)

// namespaceEnvVar is set in the environment of a process that runs in a dedicated network
// namespace.
const namespaceEnvVar = "E2E_CLUSTER_ALONE"

// InNamespace reports whether this process was started by RunInNamespace.
func InNamespace() bool { return os.Getenv(namespaceEnvVar) != "" }

// namespaceAttr returns the attributes for starting a process in a new network namespace. If user
// is true, the process also gets a new user namespace in which it is root.
func namespaceAttr(user bool) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Cloneflags: syscall.CLONE_NEWNET}
	if user {
		attr.Cloneflags |= syscall.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	return attr
}

// NewNetwork creates n hosts that can all reach each other. The caller must call Close to remove
// them.
func NewNetwork(n int) (*Network, error) {
	w := &Network{}
	if err := w.build(n); err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

func (w *Network) build(n int) error {
	commands := [][]string{{"link", "set", "lo", "up"}}
	for _, name := range []string{firstSwitch, secondSwitch} {
		commands = append(commands, []string{"link", "add", name, "type", "bridge"},
			[]string{"link", "set", name, "up"})
	}
	if err := ip(commands...); err != nil {
		return err
	}
	for i := 1; i <= n; i++ {
		h := &Host{
			Address: fmt.Sprintf("10.200.0.%d", i),
			Service: fmt.Sprintf("10.201.%d.2", i),
			link:    fmt.Sprintf("cable%d", i),
			holder:  exec.CommandContext(context.Background(), "sleep", "infinity"),
		}
		h.holder.SysProcAttr = namespaceAttr(false)
		if err := h.holder.Start(); err != nil {
			return fmt.Errorf("create network namespace: %w", err)
		}
		w.hosts = append(w.hosts, h)
		if err := h.connect(i, n); err != nil {
			return err
		}
	}
	return nil
}

// connect creates the two links of host i out of n: one to the switch and one to the test process.
//
// The ARP entries of all other hosts are static. With dynamic ARP, a request for a disconnected
// host would fail and the client would get a "no route to host" error. A disconnected host must
// instead drop packets without any error.
func (h *Host) connect(i, n int) error {
	hardware := func(i int) string { return fmt.Sprintf("02:00:00:00:00:%02x", i) }
	pid, service := strconv.Itoa(h.holder.Process.Pid), fmt.Sprintf("service%d", i)
	outside := [][]string{
		{"link", "add", h.link, "type", "veth", "peer", "name", "eth0", "address", hardware(i), "netns", pid},
		{"link", "set", h.link, "master", firstSwitch, "up"},
		{"link", "add", service, "type", "veth", "peer", "name", "eth1", "netns", pid},
		{"addr", "add", fmt.Sprintf("10.201.%d.1/30", i), "dev", service},
		{"link", "set", service, "up"},
	}
	inside := [][]string{
		{"link", "set", "lo", "up"},
		{"addr", "add", h.Address + "/24", "dev", "eth0"},
		{"link", "set", "eth0", "up"},
		{"addr", "add", h.Service + "/30", "dev", "eth1"},
		{"link", "set", "eth1", "up"},
	}
	for j := 1; j <= n; j++ {
		if j != i {
			inside = append(inside, []string{
				"neigh", "add", fmt.Sprintf("10.200.0.%d", j), "lladdr", hardware(j), "dev", "eth0", "nud", "permanent",
			})
		}
	}
	if err := ip(outside...); err != nil {
		return err
	}
	return h.ip(inside...)
}

// ip runs ip(8) commands in the host's network namespace.
func (h *Host) ip(commands ...[]string) error {
	binary, args := h.wrap("ip", batchArgs)
	return run(commands, binary, args...)
}

// Host returns the host with the zero-based index i.
func (w *Network) Host(i int) *Host { return w.hosts[i] }

// Disconnect disconnects the host from all other hosts. Packets in both directions are dropped
// without an error.
func (h *Host) Disconnect() error { return ip([]string{"link", "set", h.link, "nomaster"}) }

// Reconnect connects the host to the first switch. It undoes Disconnect and Partition.
func (h *Host) Reconnect() error { return ip([]string{"link", "set", h.link, "master", firstSwitch}) }

// Partition moves the host to the second switch, where it can reach only other partitioned hosts.
func (h *Host) Partition() error { return ip([]string{"link", "set", h.link, "master", secondSwitch}) }

// wrap returns a command line that runs binary with args in the host's network namespace.
func (h *Host) wrap(binary string, args []string) (string, []string) {
	return "nsenter", append([]string{"--net=/proc/" + strconv.Itoa(h.holder.Process.Pid) + "/ns/net", "--", binary},
		args...)
}

// Close removes the hosts and switches. The caller must first stop all processes that run on the
// hosts.
func (w *Network) Close() {
	for _, h := range w.hosts {
		_ = h.holder.Process.Kill()
		_ = h.holder.Wait()
		_ = ip([]string{"link", "del", h.link})
	}
	for _, name := range []string{firstSwitch, secondSwitch} {
		_ = ip([]string{"link", "del", name})
	}
}

// batchArgs makes ip(8) read commands from stdin. Setting up a host takes dozens of commands, which
// then need only one process.
var batchArgs = []string{"-batch", "-"}

func ip(commands ...[]string) error { return run(commands, "ip", batchArgs...) }

func run(commands [][]string, binary string, args ...string) error {
	var lines strings.Builder
	for _, c := range commands {
		lines.WriteString(strings.Join(c, " ") + "\n")
	}
	cmd := exec.CommandContext(context.Background(), binary, args...)
	cmd.Stdin = strings.NewReader(lines.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s; commands:\n%s", binary, strings.Join(args, " "), err, out, lines.String())
	}
	return nil
}

// RunInNamespace reruns the calling test in a child process that has its own network namespace, and
// passes flags to the child.
//
// In the child it returns true, and the test must continue. In the parent it waits for the child
// and returns false, and the test must return. The test is skipped if network namespaces are not
// available.
func RunInNamespace(t *testing.T, flags ...string) bool {
	t.Helper()
	if InNamespace() {
		return true
	}
	only := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	args := append([]string{"-test.run=" + only, "-test.v=true", "-test.count=1", "-test.timeout=0"}, flags...)
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	if _, err := exec.LookPath("nsenter"); err != nil {
		t.Skip(err)
	}
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), namespaceEnvVar+"=1"), namespaceAttr(os.Getuid() != 0)
	probe := exec.CommandContext(t.Context(), "ip", "link", "add", "probe0", "type", "veth", "peer", "name", "probe1")
	probe.SysProcAttr = cmd.SysProcAttr
	if out, err := probe.CombinedOutput(); err != nil {
		t.Skipf("cannot create network namespaces: %s %s", err, out)
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s\n%s", err, out)
	}
	t.Logf("%s", out)

	// The child also exits with code 0 if it has skipped the test, or has not found it.
	if !strings.Contains(string(out), "--- PASS: "+t.Name()+" ") {
		t.Fatal("the test did not run in the network namespace")
	}
	return false
}
