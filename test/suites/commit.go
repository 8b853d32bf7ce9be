package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// currentCommit identifies the code in the work tree at root. It returns the commit hash. If the work
// tree has uncommitted changes, it appends "-modified-" and a hash of the content, so that a result for
// modified code never counts for the commit.
func currentCommit(ctx context.Context, root string) (string, error) {
	// A temporary index lets Git hash the work tree without staging anything.
	dir, err := os.MkdirTemp("", "suites-index")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)

	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "bash", "-c",
		"git rev-parse HEAD 'HEAD^{tree}' && git read-tree HEAD && git add --all && git write-tree")
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "GIT_INDEX_FILE="+filepath.Join(dir, "index"))
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("identify the commit: %w: %s", err, stderr.String())
	}

	var commit, committedTree, workTree string
	if _, err := fmt.Sscan(string(out), &commit, &committedTree, &workTree); err != nil {
		return "", fmt.Errorf("identify the commit: parse %q: %w", out, err)
	}
	if workTree != committedTree {
		return fmt.Sprintf("%s-modified-%.12s", commit, workTree), nil
	}
	return commit, nil
}
