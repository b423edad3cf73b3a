<?php
if ($_SERVER["REQUEST_METHOD"] == "POST") {
    file_put_contents("records", file_get_contents("php://input") . "\n", FILE_APPEND);
}
@readfile("records");
