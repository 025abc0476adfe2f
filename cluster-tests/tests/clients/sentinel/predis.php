<?php
// Predis with its defaults. The argument is a sentinel port.
require 'Predis/autoload.php';

$connect = fn() => new Predis\Client(["tcp://127.0.0.1:$argv[1]"], ['replication' => 'sentinel', 'service' => 'mymaster']);
$connect()->set('php', 'value');
// A client that begins with a read looks for a replica, and checks its role.
echo $connect()->get('php');
