package soak

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/test/repo"
)

// fastClock is a simulated clock that runs speed times as fast as real time. Both clocks show the
// same time at epoch. The server runs on the simulated clock (see buildFastBinary). The test
// process runs on real time and converts between the two.
type fastClock struct {
	speed int64
	epoch time.Time
}

func (c fastClock) now() time.Time { return c.epoch.Add(time.Since(c.epoch) * time.Duration(c.speed)) }

// realDuration converts a duration of the simulated clock to real time.
func (c fastClock) realDuration(d time.Duration) time.Duration { return d / time.Duration(c.speed) }

// env returns the environment variables that configure this clock in a binary from buildFastBinary.
func (c fastClock) env() []string {
	return []string{
		"SOAK_SPEED=" + strconv.FormatInt(c.speed, 10), "SOAK_EPOCH=" + strconv.FormatInt(c.epoch.UnixNano(), 10),
	}
}

// fastRuntime is the source of a file that is added to the Go runtime. It speeds up the times that
// the runtime reports to package time, and shortens the durations that it receives by the same
// factor. Timers, connection deadlines and the runtime's internals therefore keep using the real
// clock.
const fastRuntime = `package runtime

import (
	"internal/strconv"
	_ "unsafe"
)

var fastSpeed, fastEpoch = max(1, fastEnv("SOAK_SPEED")), fastEnv("SOAK_EPOCH")

func fastEnv(name string) int64 {
	n, _ := strconv.ParseInt(gogetenv(name), 10, 64)
	return n
}

func fastNow() (int64, int32, int64) {
	sec, nsec, mono := time_now()
	sec, wall := os_fastTime(sec, int64(nsec))
	return sec, int32(wall), mono * fastSpeed
}

func slow(ns int64) int64 {
	if ns <= 0 {
		return ns
	}
	return max(1, ns/fastSpeed)
}

//go:linkname os_fastTime os.fastTime
func os_fastTime(sec, nsec int64) (int64, int64) {
	t := fastEpoch + (sec*1e9+nsec-fastEpoch)*fastSpeed
	return t / 1e9, t % 1e9
}

//go:linkname os_slowTime os.slowTime
func os_slowTime(ns int64) int64 { return fastEpoch + (ns-fastEpoch)/fastSpeed }
`

// fastPatches lists text replacements in the Go source tree, by file. Each list consists of pairs
// of an old text, which must occur exactly once, and its replacement.
var fastPatches = map[string][]string{
	"runtime/time.go": {
		"\treturn time_now()\n", "\treturn fastNow()\n",
		"gp.bubble.now\n\t}\n\treturn nanotime()", "gp.bubble.now\n\t}\n\treturn nanotime() * fastSpeed",
		"when := now + ns", "when := now + slow(ns)",
		"t.modify(when, period, f, arg, 0)\n\tt.init = true",
		"t.modify(slow(when), slow(period), f, arg, 0)\n\tt.init = true",
		"return t.reset(when, period)", "return t.reset(slow(when), slow(period))",
	},
	"runtime/netpoll.go": {"d += nanotime()", "d = slow(d) + nanotime()"},
	"os/stat_linux.go": {
		"time.Unix(fs.sys.Mtim.Unix())", "time.Unix(fastTime(fs.sys.Mtim.Unix()))",
		"func fillFileStatFromSys(",
		"func fastTime(sec, nsec int64) (int64, int64) // in package runtime\n\nfunc fillFileStatFromSys(",
	},
	"os/file_posix.go": {
		"set(1, mtime)", "set(1, time.Unix(0, slowTime(mtime.UnixNano())))",
		"func chtimesUtimes(", "func slowTime(ns int64) int64 // in package runtime\n\nfunc chtimesUtimes(",
	},
}

// buildFastBinary builds cmd/duramen with a patched Go runtime that reads a fastClock from the
// environment. It returns the path of the binary. The first build recompiles all packages,
// including the standard library, and takes several CPU minutes.
func buildFastBinary(ctx context.Context, dir string) (string, error) {
	top, err := repo.Root()
	if err != nil {
		return "", err
	}
	goroot, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOROOT: %w", err)
	}
	src := filepath.Join(strings.TrimSpace(string(goroot)), "src")
	texts := map[string]string{"runtime/fastclock.go": fastRuntime}
	for name, patches := range fastPatches {
		data, err := os.ReadFile(filepath.Join(src, name))
		if err != nil {
			return "", err
		}
		text := string(data)
		for i := 0; i < len(patches); i += 2 {
			if n := strings.Count(text, patches[i]); n != 1 {
				return "", fmt.Errorf("patch Go source file %s: found %q %d times, want once; update fastPatches for "+
					"this Go version", name, patches[i], n)
			}
			text = strings.Replace(text, patches[i], patches[i+1], 1)
		}
		texts[name] = text
	}
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for name, text := range texts {
		file := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			return "", err
		}
		overlay.Replace[filepath.Join(src, name)] = file
	}
	data, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	file, binary := filepath.Join(dir, "overlay.json"), filepath.Join(top, "bin", "e2e", "duramen-fast")
	if err := os.WriteFile(file, data, 0o600); err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-overlay", file, "-o", binary, "./cmd/duramen")
	cmd.Dir = top
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build cmd/duramen with a fast clock: %w\n%s", err, out)
	}
	return binary, nil
}
