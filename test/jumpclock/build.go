package jumpclock

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// packageDir is the path of this package in the repository.
const packageDir = "test/jumpclock"

// Build builds the server in the source tree at root so that it follows the clock in Variable. The tree
// must contain this package: see CopyTo. Build writes the binary and temporary files to dir, and returns the
// path of the binary.
func Build(ctx context.Context, root, dir string) (string, error) {
	// The filesystem bucket reports file times as the times of its objects. The import also links the hook.
	bucketFile := "bucket/filesystem.go"
	if _, err := os.Stat(filepath.Join(root, bucketFile)); err != nil {
		bucketFile = "chunkstore/" + bucketFile // the path in 0.3.0
	}
	source, err := os.ReadFile(filepath.Join(root, bucketFile))
	if err != nil {
		return "", err
	}
	const fileTime, imports = "info.ModTime()", "import (\n"
	if !strings.Contains(string(source), fileTime) {
		return "", fmt.Errorf("%s does not contain %s", bucketFile, fileTime)
	}
	patched := strings.NewReplacer(
		fileTime, "jumpclock.Process.FileTime("+fileTime+")",
		imports, imports+`"github.com/duramendb/duramen/`+packageDir+`";`,
	).Replace(string(source))

	patchedFile, overlayFile := filepath.Join(dir, "patched.go"), filepath.Join(dir, "overlay.json")
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {bucketFile: patchedFile}})
	if err != nil {
		return "", err
	}
	for file, data := range map[string][]byte{patchedFile: []byte(patched), overlayFile: overlay} {
		if err := os.WriteFile(file, data, 0o600); err != nil {
			return "", err
		}
	}

	binary := filepath.Join(dir, "duramen")
	cmd := exec.CommandContext(ctx, "go", "build", "-tags=jumpclock", "-overlay="+overlayFile,
		"-ldflags=-s -w -checklinkname=0", "-o", binary, "./cmd/duramen")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the server in %s: %w\n%s", root, err, out)
	}
	return binary, nil
}

// CopyTo copies this package from the source tree at root to the tree of another revision.
func CopyTo(tree, root string) error {
	if err := os.RemoveAll(filepath.Join(tree, packageDir)); err != nil {
		return err
	}
	return os.CopyFS(filepath.Join(tree, packageDir), os.DirFS(filepath.Join(root, packageDir)))
}
