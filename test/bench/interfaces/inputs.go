package main

import (
	"fmt"
	"math/rand/v2"
)

// inputs holds the parameters that the seed determines. All generated data derives from them.
type inputs struct {
	seed    uint64
	hash    string // 9 hexadecimal digits in each pod name
	salt    int    // varies the values of the write rows
	percent int    // scales series counts; from 95 to 105
}

func newInputs(seed uint64) inputs {
	random := rand.New(rand.NewPCG(seed, 1))
	return inputs{
		seed:    seed,
		hash:    fmt.Sprintf("%09x", random.Uint64N(1<<36)),
		salt:    random.IntN(1000),
		percent: 95 + random.IntN(11),
	}
}

// scale returns the seed's variant of the count n, rounded to a multiple of step.
func (in inputs) scale(n, step int) int { return (n*in.percent/100 + step/2) / step * step }

// random returns a new generator of sample values. Each call returns the same sequence.
func (in inputs) random() *rand.Rand { return rand.New(rand.NewPCG(in.seed, 2)) }
