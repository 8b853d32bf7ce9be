package model

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/s3test"
	"github.com/duramendb/duramen/test/testseed"
)

// story is a list of steps of the form OPERATION:SEED. Each step is valid in every state, so that
// shrink can remove any of them.
type story []string

func randomStory(seed uint64) (s story) {
	rnd := rand.New(rand.NewPCG(seed, 0))
	var names []string
	for _, name := range slices.Sorted(maps.Keys(operations)) {
		if !slices.Contains(strings.Split(*omitted, ","), name) {
			names = append(names, slices.Repeat([]string{name}, operations[name].weight)...)
		}
	}
	for range *stepCount {
		s = append(s, fmt.Sprintf("%s:%d", names[rnd.IntN(len(names))], rnd.IntN(100_000)))
	}
	return s
}

// play runs a story on a new server. If a step fails, it returns the steps up to that one, and the cause.
func (s story) play(t *testing.T, store *s3test.Server) (played story, failure string) {
	t.Helper()
	w := newWorld(t, store)
	var player sync.WaitGroup
	player.Go(func() { // A failed assertion ends this goroutine.
		defer w.stop()
		w.start()
		for _, step := range s {
			played = append(played, step)
			w.playStep(step)
		}
	})
	player.Wait()
	return played, w.failure
}

func (w *world) playStep(step string) {
	name, text, _ := strings.Cut(step, ":")
	seed, err := strconv.ParseUint(text, 10, 64)
	require.NoError(w, err)
	require.Contains(w, operations, name)
	w.rnd = rand.New(rand.NewPCG(seed, 0))
	operations[name].run(w)
	w.check()
}

// shrink removes ever shorter runs of steps, for as long as the story still fails.
func (s story) shrink(fails func(story) bool) story {
	for size := len(s) / 2; size > 0; size /= 2 {
		for i := 0; i+size <= len(s); {
			if shorter := slices.Concat(s[:i], s[i+size:]); fails(shorter) {
				s = shorter
			} else {
				i += size
			}
		}
	}
	return s
}

func TestShrink(t *testing.T) {
	fails := func(s story) bool { return slices.Contains(s, "c") && slices.Contains(s, "f") }
	require.Equal(t, story{"c", "f"}, story(strings.Split("abcdefg", "")).shrink(fails))
}

func TestRandomStories(t *testing.T) {
	store := s3test.Start(t, s3test.Options{})
	var shrunk atomic.Bool // Shrinking is slow, and further failures often have the same cause.
	for seed := range testseed.Range(t, *seedCount) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			played, failure := randomStory(seed).play(t, store)
			if failure == "" {
				return
			}
			t.Errorf("-model.story=%q fails:%s", strings.Join(played, " "), failure)
			if !shrunk.Swap(true) {
				played = played.shrink(func(s story) bool {
					_, failure := s.play(t, store)
					return failure != ""
				})
				t.Logf("shortest story: %q", strings.Join(played, " "))
			}
		})
	}
}

// TestStories plays the stories that have found faults.
func TestStories(t *testing.T) {
	stories := map[string]string{
		"upload after a deletion":     "delete:90742 upload:66017",
		"rebuild after a correction":  "upload:42221 compact:78124 correct:22284 compact:82970 rebuild:11625",
		"deltas and HA backlogs":      "deltas:1 ha-backlog:1 deltas:2 ha-backlog:2 flush:1 compact:1 ha-backlog:3",
		"early compaction":            "write:1 late:2 churn:3 kill:4 delete:5 rewrite:6 churn:7 restart:8 compact:9",
		"labels of late samples":      "write:1 late:2 late:3",
		"repair from a foreign block": "delete:14 adopt:66017 upload:66017 shards:1 late:4 upload:5 repair:3",
		"rebuild after a quarantine":  "quarantine:1 rebuild:11625",
		"backup after a rebuild":      "upload:1 upload:2 rebuild:11625 restore:1",
		"packed life cycle":           "upload:1 pack:1 late:3 delete:4 repair:3 unpack-offline:1 rebuild:11625",
	}
	if *replay != "" {
		stories = map[string]string{"replay": *replay}
	}
	store := s3test.Start(t, s3test.Options{})
	for name, text := range stories {
		t.Run(name, func(t *testing.T) {
			if played, failure := story(strings.Fields(text)).play(t, store); failure != "" {
				t.Errorf("%v fails:%s", played, failure)
			}
		})
	}
}
