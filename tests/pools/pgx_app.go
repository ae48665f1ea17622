// The example for pgx in docs/drivers.md. tests/src/clients/pools.rs describes input and output.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgconn"
	"github.com/jackc/pgx/v4/pgxpool"
)

func write(pool *pgxpool.Pool, row int) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for {
		_, err := pool.Exec(ctx, "INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING", row)
		var answer *pgconn.PgError
		isFinal := errors.As(err, &answer) && answer.Code[:2] != "08" && answer.Code[:3] != "57P"
		if err == nil || isFinal || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	var workers, firstID, pauseMs, seconds int
	_, err := fmt.Sscan(strings.Join(os.Args[2:], " "), &workers, &firstID, &pauseMs)
	check(err)
	config, err := pgxpool.ParseConfig(os.Args[1])
	check(err)
	config.MaxConns, config.LazyConnect = 5, true
	pool, err := pgxpool.ConnectConfig(context.Background(), config)
	check(err)
	for worker := 0; worker < workers; worker++ {
		go func(worker int) {
			for row := firstID + worker; ; row += workers {
				check(write(pool, row))
				fmt.Println(worker, row)
				time.Sleep(time.Duration(pauseMs) * time.Millisecond)
			}
		}(worker)
	}
	for {
		if _, err := fmt.Scan(&seconds); err != nil {
			return
		}
		_, err := pool.Exec(context.Background(), "SELECT pg_sleep($1)", seconds)
		check(err)
		fmt.Println("slept")
	}
}
