// Writes with pgx. The protocol is in src/attack/drivers/protocol.rs.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgconn"
	"github.com/jackc/pgx/v4"
)

// The SQLSTATE for a COMMIT whose tag is ROLLBACK, which pgx reports as an error of its own.
const transactionRollback = "40000"

var (
	table        = os.Args[1]
	insert       = "INSERT INTO " + table + " VALUES ($1, $2)"
	insertKeyed  = "INSERT INTO " + table + "_keyed VALUES ($1, 1) ON CONFLICT DO NOTHING"
	errAbandoned = errors.New("abandoned")
	db           *pgx.Conn
	timeout      time.Duration
)

func main() {
	fmt.Println("ok")
	requests := bufio.NewScanner(os.Stdin)
	for requests.Scan() {
		words := strings.Fields(requests.Text())
		if words[0] == "connect" {
			timeout = time.Duration(number(words[3])) * time.Second
			answer(connect(words[1], words[2]))
		} else {
			answer(write(words[0], number(words[1]), number(words[2])))
		}
	}
}

func connect(host, port string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if db != nil {
		db.Close(ctx)
	}
	db, err = pgx.Connect(ctx, "host="+host+" port="+port)
	return err
}

func write(action string, id, thinkMs int) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	switch action {
	case "prepared":
		_, err = db.Exec(ctx, insert, id, 1)
	case "literal":
		_, err = db.Exec(ctx, fmt.Sprintf("INSERT INTO %s VALUES (%d, 1)", table, id))
	case "keyed":
		_, err = db.Exec(ctx, insertKeyed, id)
	default:
		err = db.BeginFunc(ctx, func(tx pgx.Tx) error {
			err := work(ctx, tx, action, id, thinkMs)
			if err == nil {
				fmt.Println("committing")
			}
			return err
		})
	}
	return err
}

func work(ctx context.Context, tx pgx.Tx, action string, id, thinkMs int) error {
	// Makes the body of a transaction that inserts a part, thinks, and returns result.
	step := func(part, thinkMs int, result error) func(pgx.Tx) error {
		return func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, insert, id, part); err != nil {
				return err
			}
			time.Sleep(time.Duration(thinkMs) * time.Millisecond)
			return result
		}
	}
	if err := step(1, 0, nil)(tx); err != nil {
		return err
	}
	switch action {
	case "abandon":
		return step(2, thinkMs, errAbandoned)(tx)
	case "nested":
		if err := tx.BeginFunc(ctx, step(2, 0, nil)); err != nil {
			return err
		}
		if err := tx.BeginFunc(ctx, step(3, thinkMs, errAbandoned)); err != errAbandoned {
			return err
		}
		return nil
	default:
		return step(2, thinkMs, nil)(tx)
	}
}

func answer(err error) {
	var server *pgconn.PgError
	switch {
	case err == nil:
		fmt.Println("ok")
	case errors.Is(err, errAbandoned):
		fmt.Println("abandoned")
	case errors.Is(err, pgx.ErrTxCommitRollback):
		fmt.Printf("error %s %q\n", transactionRollback, err)
	case errors.As(err, &server):
		fmt.Printf("error %s %q\n", server.Code, err)
	default:
		fmt.Printf("error - %q\n", err)
	}
}

func number(word string) int {
	value, err := strconv.Atoi(word)
	if err != nil {
		panic(err)
	}
	return value
}
