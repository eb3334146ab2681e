<?php
// Writes with PHP's PDO. The protocol is in src/attack/drivers/protocol.rs.

declare(strict_types=1);

final class Abandoned extends Exception
{
}

function connect(string $host, string $port, string $timeout): PDO
{
    $dsn = "pgsql:host=$host;port=$port;options='-c statement_timeout={$timeout}s'";
    $options = [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION, PDO::ATTR_TIMEOUT => (int) $timeout];
    return new PDO($dsn, null, null, $options);
}

/** PDO frees the statement when this function returns, and ignores the answer to its DEALLOCATE. */
function insert(PDO $db, int $id, int $part, int $thinkMs = 0): void
{
    $statement = $db->prepare('INSERT INTO ' . TABLE . ' VALUES (?, ?)');
    $statement->execute([$id, $part]);
    usleep(1000 * $thinkMs);
}

function work(PDO $db, string $action, int $id, int $thinkMs): void
{
    insert($db, $id, 1);
    if ($action === 'nested') {
        $db->exec('SAVEPOINT kept');
        insert($db, $id, 2);
        $db->exec('RELEASE SAVEPOINT kept');
        $db->exec('SAVEPOINT undone');
        insert($db, $id, 3, $thinkMs);
        $db->exec('ROLLBACK TO SAVEPOINT undone');
        return;
    }
    insert($db, $id, 2, $thinkMs);
    if ($action === 'abandon') {
        throw new Abandoned();
    }
}

function transaction(PDO $db, string $action, int $id, int $thinkMs): void
{
    $db->beginTransaction();
    try {
        work($db, $action, $id, $thinkMs);
    } catch (Exception $error) {
        $db->rollBack();
        throw $error;
    }
    echo "committing\n";
    if (!$db->commit()) {
        throw new PDOException('commit() returned false');
    }
}

function write(PDO $db, string $action, int $id, int $thinkMs): void
{
    $keyed = 'INSERT INTO ' . TABLE . '_keyed VALUES (?, 1) ON CONFLICT DO NOTHING';
    match ($action) {
        'prepared' => insert($db, $id, 1),
        'literal' => $db->exec('INSERT INTO ' . TABLE . " VALUES ($id, 1)"),
        'keyed' => $db->prepare($keyed)->execute([$id]),
        default => transaction($db, $action, $id, $thinkMs),
    };
}

if (!extension_loaded('pdo_pgsql')) {
    throw new RuntimeException('PHP lacks the extension pdo_pgsql');
}
define('TABLE', $argv[1]);
echo "ok\n";
while (($line = fgets(STDIN)) !== false) {
    $words = explode(' ', trim($line));
    try {
        if ($words[0] === 'connect') {
            $db = null;
            $db = connect($words[1], $words[2], $words[3]);
        } else {
            write($db, $words[0], (int) $words[1], (int) $words[2]);
        }
        echo "ok\n";
    } catch (Abandoned) {
        echo "abandoned\n";
    } catch (PDOException $error) {
        // HY000 is PDO's own code for an error without a SQLSTATE.
        $sqlstate = str_replace('HY000', '-', $error->errorInfo[0] ?? '-');
        echo "error $sqlstate ", strtr($error->getMessage(), "\n", ' '), "\n";
    }
}
